//! Who signs in as whom.

use slotkeeper_state::people::PersonPatch;
use slotkeeper_state::sso::SsoCommand;
use slotkeeper_state::*;
use slotkeeper_testkit::schedules::*;

use super::follower::Follower;
use crate::level_2::name;

fn with_alice() -> Follower {
    let follower = Follower::at(FeatureLevel::NEWEST);
    follower.apply(turn_on_sso(ISSUER)).unwrap();
    follower.apply(sign_in("1", "alice", &["default"], 1)).unwrap();
    follower
}

fn logins(follower: &Follower, user: &str) -> usize {
    follower.0.read().tokens_of(&name(user)).len()
}

#[test]
fn the_subject_identifies_a_user_and_the_name_does_not() {
    let follower = with_alice();
    follower.apply(sign_in("1", "renamed", &["default"], 2)).unwrap();
    assert_eq!((logins(&follower, "alice"), logins(&follower, "renamed")), (2, 0));

    let refusal = follower.apply(sign_in("2", "alice", &["default"], 3)).unwrap_err();
    assert!(refusal.to_string().contains("--sso-subject"), "{refusal}");

    follower.apply(Command::Sso(SsoCommand::Link(name("alice"), "2".into()))).unwrap();
    assert_eq!(logins(&follower, "alice"), 0, "the earlier subject has lost its logins");
    follower.apply(sign_in("2", "alice", &["default"], 3)).unwrap();
    assert!(follower.apply(sign_in("1", "alice", &["default"], 4)).is_err());
}

#[test]
fn a_token_of_the_previous_issuer_signs_nobody_in() {
    let follower = with_alice();
    follower.apply(turn_on_sso("https://other.example")).unwrap();
    assert!(follower.apply(sign_in("1", "alice", &["default"], 2)).is_err());
}

#[test]
fn a_user_without_a_group_loses_every_login() {
    let follower = with_alice();
    follower.apply(sign_in("1", "alice", &[], 2)).unwrap();
    assert_eq!(logins(&follower, "alice"), 0);
}

#[test]
fn a_disabled_user_stays_out_under_any_name() {
    let follower = with_alice();
    let disable = PersonPatch { is_disabled: Some(true), ..PersonPatch::default() };
    follower.apply(Command::Credential(CredentialCommand::ChangePerson(name("alice"), disable))).unwrap();

    assert!(follower.apply(sign_in("1", "renamed", &["default"], 2)).is_err());
    assert_eq!(follower.0.read().tokens().all().len(), 0);
}

#[test]
fn the_logins_of_one_user_are_bounded() {
    let follower = with_alice();
    for secret in 2..40 {
        follower.apply(sign_in("1", "alice", &["default"], secret)).unwrap();
    }
    assert_eq!(logins(&follower, "alice"), 20);
}
