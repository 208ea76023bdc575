"""Which user an identity becomes, and which queues that user gets."""

from .sso_site import is_revoked, link_command, may_submit, unique, whoami


def test_a_renamed_user_stays_the_same_person_and_the_old_name_gives_nothing(site):
    name, subject = site.add_user("research")
    job = site.login(name).output("submit", "--", "sleep", "infinity").strip()

    new_name = unique("renamed")
    site.realm.change_user(subject, username=new_name, email=f"{new_name}@example.org")
    renamed = site.login(new_name)
    assert whoami(renamed)["name"] == name and new_name not in site.users()
    renamed.output("jobs", "cancel", job)

    site.realm.add_user(name, "research")
    assert f"a user or an account `{name}` already" in site.refused_login(name)


def test_the_name_of_an_invited_person_gives_nothing_until_an_admin_links_the_two(site):
    name, subject = site.add_user("research")
    invited = site.fleet.add_person(name, "reports")
    before = site.fleet.cli("users", "get", name)
    command = link_command(site.refused_login(name))
    assert command == ["users", "set", name, "--sso-subject", subject]
    assert site.fleet.cli("users", "get", name) == before

    site.fleet.output(*command)
    assert whoami(site.login(name))["name"] == name
    assert may_submit(invited, "research") and not may_submit(invited, "reports")

    site.realm.set_groups(subject, "sales")
    site.refused_login(name)
    assert site.fleet.cli("users", "get", name)["tokens"] == before["tokens"]


def test_the_unix_account_of_another_person_is_no_free_name(site):
    name, _ = site.add_user("research")
    other = unique("invited")
    site.fleet.add_person(other, "research")
    site.fleet.output("users", "set", other, "--unix-user", name)
    assert f"a user or an account `{name}` already" in site.refused_login(name)


def test_an_admin_gives_a_user_with_a_taken_name_another_one(site):
    name, subject = site.add_user("research")
    site.fleet.add_person(name, "reports")
    other = unique("second")
    site.fleet.invite("user", other, "--queue", "research")
    site.fleet.output("users", "set", other, "--sso-subject", subject)
    assert whoami(site.login(name))["name"] == other
    assert site.fleet.cli("users", "get", name)["queues"] == ["reports"]


def test_a_new_link_shuts_the_earlier_subject_out(site):
    (name, _), (successor, subject) = site.add_user("research"), site.add_user("research")
    earlier = site.login(name)
    site.fleet.output("users", "set", name, "--sso-subject", subject)
    assert whoami(site.login(successor))["name"] == name
    assert "already" in site.refused_login(name)
    assert is_revoked(earlier)


def test_a_linked_admin_signs_in_as_a_tenant(site):
    name, subject = site.add_user("research")
    invited = site.fleet.login(name, site.fleet.invite("user", name, "--role", "admin"))
    site.fleet.output("users", "set", name, "--sso-subject", subject)
    assert whoami(site.login(name))["role"] == "tenant"
    assert whoami(invited)["role"] == "admin"


def test_the_same_subject_of_another_issuer_is_another_person(site):
    name, _ = site.add_user("research")
    site.login(name)

    site.configure(issuer=f"{site.keycloak.plain_url}/realms/{site.realm.name}")
    site.fleet.output(*link_command(site.refused_login(name)))
    assert whoami(site.login(name))["name"] == name


def test_a_name_that_the_cluster_cannot_use_gives_way_to_the_mail_address(site):
    name, address = unique("józef"), f"{unique('jozef')}@example.org"
    site.realm.add_user(name, "research", email=address)
    assert whoami(site.login(name))["name"] == address


def test_groups_give_their_queues_and_no_others(site):
    one, both = (site.login(site.add_user(*groups)[0]) for groups in (["data/etl", "sales"], ["research", "data/etl"]))
    queues = ["research", "etl", "reports", "default"]
    assert [queue for queue in queues if may_submit(one, queue)] == ["etl", "reports"]
    assert [queue for queue in queues if may_submit(both, queue)] == ["research", "etl", "reports"]

    # The default queue is the first one of the group whose name sorts first.
    job = both.output("submit", "--", "true").strip()
    assert site.fleet.api(f"/v1/jobs/{job}")["queue"] == "etl"


def test_a_user_without_a_mapped_group_gets_nothing(site):
    causes = {
        (): "the ID token has no claim `groups`",
        ("sales", "data", "sales/research", "research/guests"): "none of the user's groups gives a queue",
    }
    for groups, cause in causes.items():
        name, _ = site.add_user(*groups)
        assert cause in site.refused_login(name)
        assert name not in site.users()


def test_changed_groups_reach_all_logins_at_the_next_sign_in(site):
    name, subject = site.add_user("research")
    first = site.login(name)
    site.realm.set_groups(subject, "data/etl")
    assert may_submit(first, "research")

    second = site.login(name)
    for login in (first, second):
        assert may_submit(login, "etl") and not may_submit(login, "research")

    # Keycloak sends no claim for a user without any group.
    site.realm.set_groups(subject)
    assert "no claim `groups`" in site.refused_login(name)
    assert may_submit(first, "etl")

    site.realm.set_groups(subject, "sales")
    assert "gets no login" in site.refused_login(name)
    assert is_revoked(first) and is_revoked(second)


def test_a_changed_mapping_replaces_the_queues_that_an_admin_has_set(site):
    name, _ = site.add_user("research", "sales")
    person = site.login(name)
    site.fleet.output("users", "set", name, "--queue", "etl")
    site.configure("--group", "sales=reports")
    site.login(name, person)
    assert site.fleet.cli("users", "get", name)["queues"] == ["research", "reports"]


def test_roles_in_a_nested_claim_can_stand_for_groups(site):
    config = {"claim.name": "realm_access.roles", "multivalued": "true", "id.token.claim": "true"}
    mapper = {"name": "roles", "protocol": "openid-connect", "protocolMapper": "oidc-usermodel-realm-role-mapper"}
    client = site.add_client(protocolMappers=[mapper | {"config": config}])
    site.configure("--groups-claim", "realm_access.roles", "--group", f"default-roles-{site.realm.name}=reports")
    site.use_client(client)
    assert whoami(site.login(site.add_user("research")[0]))["queues"] == ["reports"]


def test_a_disabled_person_stays_out_under_any_name(site):
    name, subject = site.add_user("research")
    person, earlier_token = site.login(name), site.id_token(name)
    site.fleet.output("users", "disable", name)
    assert is_revoked(person)
    assert "is disabled" in site.refusal(earlier_token, 403)

    new_name = unique("renamed")
    site.realm.change_user(subject, username=new_name)
    assert f"`{name}` is disabled" in site.refused_login(new_name)

    site.fleet.output("users", "enable", name)
    assert is_revoked(person)
    assert whoami(site.login(new_name))["name"] == name


def test_a_further_login_revokes_the_oldest_of_twenty(site):
    name, _ = site.add_user("research")
    logins = [site.accept(site.id_token(name)) for _ in range(21)]
    assert len(site.fleet.cli("users", "get", name)["tokens"]) == 20
    assert is_revoked(logins[0]) and not is_revoked(logins[1])
