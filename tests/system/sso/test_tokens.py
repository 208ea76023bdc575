"""Which ID tokens the cluster accepts. Keycloak issues each token that it can, and the test builds the others."""

import base64
import hmac
import json
import secrets
import time

import pytest
from harness import wait_for

from .id_tokens import build, encode, header_and_claims, openssl, rs256
from .sso_site import is_revoked, whoami

ALGORITHM = "id.token.signed.response.alg"


def test_each_supported_algorithm_is_accepted_and_its_signature_is_checked(own_site):
    site = own_site
    name, _ = site.add_user("research")
    for algorithm in ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"]:
        client = site.add_client({ALGORITHM: algorithm})
        site.use_client(client)
        token = site.id_token(name, client)
        header, claims = header_and_claims(token)
        assert header["alg"] == algorithm
        assert whoami(site.accept(token))["queues"] == ["research"], algorithm

        first, _, signature = token.split(".")
        changed = encode(json.dumps(claims | {"groups": ["/data/etl"]}).encode())
        assert "its signature is wrong" in site.refusal(f"{first}.{changed}.{signature}"), algorithm


@pytest.mark.parametrize(("algorithm", "cause"), [("HS256", "needs a shared secret"), ("ES512", "supported algorithm")])
def test_another_algorithm_of_the_provider_is_refused(site, algorithm, cause):
    site.use_client(site.add_client({ALGORITHM: algorithm}))
    assert cause in site.refused_login(site.add_user("research")[0])


def test_a_token_without_a_signature_is_refused(site):
    token = site.id_token(site.add_user("research")[0])
    header, claims = header_and_claims(token)
    for algorithm in ("none", "None"):
        assert "supported algorithm" in site.refusal(build(header | {"alg": algorithm}, claims, lambda _: b""))
    assert "its signature is wrong" in site.refusal(f"{token.rpartition('.')[0]}.")


def test_the_public_key_is_no_shared_secret(site):
    header, claims = header_and_claims(site.id_token(site.add_user("research")[0]))
    [public] = [key["publicKey"] for key in site.realm.admin("GET", "/keys")["keys"] if key["kid"] == header["kid"]]
    der = base64.b64decode(public)
    for secret in (der, openssl("pkey", "-pubin", "-inform", "DER", data=der)):
        token = build(header | {"alg": "HS256"}, claims, lambda message, key=secret: hmac.digest(key, message, "sha256"))
        assert "needs a shared secret" in site.refusal(token)


def test_a_key_that_is_not_the_providers_is_refused(site, rsa_key):
    header, claims = header_and_claims(site.id_token(site.add_user("research")[0]))
    assert "its signature is wrong" in site.refusal(build(header, claims, rs256(rsa_key)))
    assert "its signature is wrong" in site.refusal(build({"alg": "RS256"}, claims, rs256(rsa_key)))
    assert "no such key" in site.refusal(build(header | {"kid": "unknown"}, claims, rs256(rsa_key)))


def test_a_token_for_another_client_is_refused(site):
    name, _ = site.add_user("research")
    assert "its audience is another client" in site.refusal(site.id_token(name, site.add_client()))
    assert "its audience is another client" in site.refusal(site.realm.tokens(name, "slotkeeper")["access_token"])

    config = {"included.client.audience": "slotkeeper", "id.token.claim": "true"}
    mapper = {"name": "audience", "protocol": "openid-connect", "protocolMapper": "oidc-audience-mapper", "config": config}
    shared = site.id_token(name, site.add_client(protocolMappers=[mapper]))
    assert "slotkeeper" in header_and_claims(shared)[1]["aud"]
    assert "its audience is another client" in site.refusal(shared)


def test_a_token_of_another_issuer_is_refused_even_with_the_right_key(site):
    name, _ = site.add_user("research")
    token = site.id_token(name, issuer=f"{site.keycloak.plain_url}/realms/{site.realm.name}")
    assert "it is from another issuer" in site.refusal(token)


def test_an_expired_token_is_refused(site):
    client = site.add_client({"access.token.lifespan": "1"})
    site.use_client(client)
    token = site.id_token(site.add_user("research")[0], client)
    wait_for("the token to expire", lambda: int(time.time()) > header_and_claims(token)[1]["exp"])
    assert "it has expired" in site.refusal(token)


def test_claims_that_are_missing_or_malformed_are_refused(own_site, rsa_key):
    site = own_site
    site.realm.add_key("rsa", privateKey=rsa_key.read_text(), priority=200)
    header, claims = header_and_claims(site.id_token(site.add_user("research")[0]))

    def signed(**changes):
        return build(header, {name: value for name, value in (claims | changes).items() if value is not None}, rs256(rsa_key))

    for changes in ({"iss": None}, {"aud": None}, {"sub": None}, {"exp": None}, {"exp": "never"}, {"sub": 17}):
        assert "missing or malformed" in site.refusal(signed(**changes)), changes
    assert "not valid yet" in site.refusal(signed(nbf=claims["exp"] + 3600))
    assert "not empty" in site.refusal(signed(sub=""), 400)
    assert "no claim `groups`" in site.refusal(signed(groups={"research": True}), 403)

    # Other providers send such claims.
    other = site.accept(signed(sub="auth0|17", preferred_username=None, email=None, azp=None, groups="research"))
    assert whoami(other)["name"].startswith("user-") and whoami(other)["queues"] == ["research"]


def test_text_that_is_no_token_is_refused(site):
    for text in ("", "a.b.c", "..", "é" * 100):
        assert "no JSON Web Token" in site.refusal(text)
    assert "at most 131072 bytes" in site.refusal("a" * 131_073, 400)


def test_a_repeated_request_makes_one_login(site):
    name, _ = site.add_user("research")
    id_token, token = site.id_token(name), secrets.token_hex(32)
    first = site.exchange(id_token, token)
    assert first[0] == 200 and site.exchange(id_token, token) == first
    assert len(site.fleet.cli("users", "get", name)["tokens"]) == 1
    assert "PRIVATE KEY" not in json.dumps(first)


def test_a_new_key_works_at_once_and_a_withdrawn_one_stops_working(own_site):
    site = own_site
    site.realm.admin("PUT", "", {"accessTokenLifespan": 1800})
    name, _ = site.add_user("research")
    old_token = site.id_token(name)
    login, old_key = site.accept(old_token), header_and_claims(old_token)[0]["kid"]

    site.realm.add_key("rsa-generated", priority=200)
    new_token = site.id_token(name)
    assert header_and_claims(new_token)[0]["kid"] != old_key
    site.accept(new_token)
    site.accept(old_token)

    [component] = [key["providerId"] for key in site.realm.admin("GET", "/keys")["keys"] if key["kid"] == old_key]
    site.realm.admin("DELETE", f"/components/{component}")
    token = secrets.token_hex(32)
    wait_for("the leader to read the keys again", lambda: site.exchange(old_token, token)[0] != 200, interval=2)
    assert "no such key" in site.refusal(old_token)
    assert not is_revoked(login) and not is_revoked(site.login(name))
