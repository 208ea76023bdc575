//! Invitations, and the keys of workers.

use slotkeeper_state::people::PersonPatch;
use slotkeeper_state::token::{Access, TokenHash};
use slotkeeper_state::*;

use super::follower::Follower;
use crate::support::*;

const END_MS: u64 = 100;

fn hash(text: &str) -> TokenHash {
    TokenHash::of(text.as_bytes())
}

fn new(token: &str, at_ms: u64) -> NewToken {
    NewToken { hash: hash(token), at: LogicalTime(at_ms), life_ms: 10 }
}

pub fn worker(key: &str) -> Acceptor {
    Acceptor::Worker(task_manager("tm"), hash(key))
}

pub fn accept(secret: &str, acceptor: Acceptor, token: &str, at_ms: u64) -> CredentialCommand {
    CredentialCommand::Accept(hash(secret), acceptor, new(token, at_ms))
}

fn renew(key: &str, token: &str) -> CredentialCommand {
    CredentialCommand::Renew(task_manager("tm"), hash(key), new(token, 1_000))
}

fn invite(invitee: Invitee) -> CredentialCommand {
    let (created_at, expires_at) = (LogicalTime(0), LogicalTime(END_MS));
    let invitation =
        Invitation { hash: hash("secret"), invitee, created_at, expires_at, uses: 0, is_revoked: false };
    CredentialCommand::Invite(invitation.into())
}

fn inviting(invitee: Invitee) -> Follower {
    let follower = Follower::at(FeatureLevel::FOUR);
    follower.take(invite(invitee));
    follower
}

/// Each variant of the command, its invitee and its acceptor, for the golden file.
pub fn examples() -> Vec<CredentialCommand> {
    let alice = Name::new("alice").unwrap();
    let person = Invitee::Person { name: alice.clone(), is_user: true, access: Access::Viewer };
    let acceptors = [Acceptor::Server(Name::new("server").unwrap()), worker("key"), Acceptor::Person];
    let mut commands = Vec::from([Invitee::Server, Invitee::Worker, person].map(invite));
    commands.extend(acceptors.map(|acceptor| accept("secret", acceptor, "token", 5)));
    commands.push(CredentialCommand::CreateToken(crate::tokens::token(1, Access::Viewer), alice));
    commands.push(CredentialCommand::RevokeInvitation(hash("secret").id()));
    commands.push(renew("key", "token"));
    let bob = Name::of_person("bob@example.org").unwrap();
    let patch = PersonPatch {
        queues: Some(vec![queue("lab")]),
        unix_user: Some(bob.clone()),
        is_disabled: Some(true),
        cancels_jobs: true,
    };
    commands.push(CredentialCommand::ChangePerson(bob.clone(), patch));
    commands.push(CredentialCommand::ClaimElection("vote".parse().unwrap(), queue("lab"), bob));
    commands
}

impl Follower {
    #[track_caller]
    fn take(&self, command: CredentialCommand) {
        self.apply(Command::Credential(command)).unwrap();
    }

    #[track_caller]
    fn refuse(&self, command: CredentialCommand, cause: &str) {
        let said = self.apply(Command::Credential(command)).unwrap_err().to_string();
        assert!(said.contains(cause), "{said}");
    }

    fn has_tokens<const COUNT: usize>(&self, texts: [&str; COUNT]) -> [bool; COUNT] {
        texts.map(|text| self.0.read().tokens().find(&hash(text)).is_some())
    }
}

#[test]
fn a_persons_invitation_gives_one_token_also_if_the_request_is_repeated() {
    let cluster =
        inviting(Invitee::Person { name: Name::new("a").unwrap(), is_user: true, access: Access::Viewer });
    cluster.refuse(accept("secret", Acceptor::Person, "late", END_MS), "expired");
    cluster.take(accept("secret", Acceptor::Person, "first", 1));
    cluster.take(accept("secret", Acceptor::Person, "first", 2));
    cluster.refuse(accept("secret", Acceptor::Person, "second", 2), "used");
    cluster.accept(Command::Token(TokenCommand::Revoke(hash("first").id())));
    cluster.refuse(accept("secret", Acceptor::Person, "first", 3), "used");
}

#[test]
fn an_invitation_gives_only_its_own_role_and_nothing_after_its_end() {
    let server = || Acceptor::Server(Name::new("s").unwrap());
    let cluster = inviting(Invitee::Worker);
    cluster.refuse(accept("secret", server(), "token", 1), "another role");
    cluster.refuse(accept("secret", Acceptor::Person, "token", 1), "another role");
    cluster.refuse(accept("other", worker("key"), "token", 1), "does not know");
    let cluster = inviting(Invitee::Server);
    cluster.take(accept("secret", server(), "token", 1));
    cluster.take(CredentialCommand::RevokeInvitation(hash("secret").id()));
    // The answer would hold the CA's key.
    cluster.refuse(accept("secret", server(), "token", 1), "revoked");
}

#[test]
fn a_key_renews_until_any_of_its_tokens_is_revoked() {
    let cluster = inviting(Invitee::Worker);
    cluster.take(accept("secret", worker("key"), "1", 1));
    for token in ["2", "3", "3"] {
        cluster.take(renew("key", token));
    }
    assert_eq!(cluster.has_tokens(["1", "2", "3"]), [false, true, true]);
    cluster.refuse(renew("other", "4"), "revoked or replaced");
    cluster.accept(Command::Token(TokenCommand::Revoke(hash("2").id())));
    assert_eq!(cluster.has_tokens(["3"]), [false]);
    cluster.refuse(renew("key", "4"), "revoked or replaced");
}

#[test]
fn only_a_worker_that_is_gone_loses_its_id() {
    let cluster = inviting(Invitee::Worker);
    cluster.take(accept("secret", worker("key"), "1", 1));
    cluster.accept(register("tm", "session", Offer::Static { slots: 1, slot_profile: Default::default() }));
    cluster.refuse(accept("secret", worker("twin"), "2", 1), "living worker");
    cluster.accept(Command::DeregisterTaskManager { id: task_manager("tm") });
    cluster.take(accept("secret", worker("twin"), "2", 1));
    assert_eq!(cluster.has_tokens(["1", "2"]), [false, true]);
    cluster.refuse(renew("key", "3"), "revoked or replaced");
}
