//! Applies the commands of single sign-on.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_length, check_room, invalid};
use crate::people::PersonPatch;
use crate::sso::{
    Identity, SSO_CA_BYTES_MAX, SSO_GROUPS_MAX, SSO_LOGINS_MAX, SSO_TEXT_BYTES_MAX, SignIn, SsoCommand,
    SsoSettings,
};
use crate::token::{Access, TOKEN_QUEUES_MAX, TOKENS_MAX, Token};
use crate::{LogicalTime, Name, QueueName, Rejection, Reply};

impl Transaction<'_> {
    pub(crate) fn sso_command(&mut self, command: &SsoCommand) -> Result<Reply, Rejection> {
        match command {
            SsoCommand::Configure(settings) => {
                settings.as_deref().map_or(Ok(()), |settings| self.check_sso(settings))?;
                self.state.sso.settings.clone_from(settings);
            }
            SsoCommand::SignIn(sign_in) => self.sign_in(sign_in)?,
            SsoCommand::Link(name, subject) => self.link(name, subject)?,
        }
        Ok(Reply::Done)
    }

    fn check_sso(&self, settings: &SsoSettings) -> Result<(), Rejection> {
        let SsoSettings {
            issuer,
            client_id,
            groups,
            groups_claim,
            scope,
            ca_pem,
            client_secret,
            device_endpoint,
        } = settings;
        let texts = [
            ("issuer", &**issuer),
            ("client_id", client_id),
            ("groups_claim", groups_claim),
            ("scope", scope),
        ];
        for (field, text) in texts.into_iter().chain(groups.keys().map(|group| ("groups", group.as_str()))) {
            check_text(field, text)?;
        }
        for (field, text) in [("client_secret", client_secret), ("device_endpoint", device_endpoint)] {
            text.as_deref().map_or(Ok(()), |text| check_text(field, text))?;
        }
        check_length("ca_pem", ca_pem.as_ref().map_or(0, String::len), SSO_CA_BYTES_MAX)?;

        check_length("groups", groups.len(), SSO_GROUPS_MAX)?;
        groups.values().try_for_each(|queues| self.check_queues(queues))
    }

    fn check_queues(&self, queues: &[QueueName]) -> Result<(), Rejection> {
        check_length("queues", queues.len(), TOKEN_QUEUES_MAX)?;
        match queues.iter().find(|queue| !self.state.queues.contains_key(*queue)) {
            Some(unknown) => Err(Rejection::UnknownQueue(unknown.clone())),
            None => Ok(()),
        }
    }

    fn sign_in(&mut self, SignIn { identity, name, queues, token: new }: &SignIn) -> Result<(), Rejection> {
        check_text("subject", &identity.1)?;
        let name = self
            .state
            .person_signing_in(identity, name)
            .map_err(|cause| invalid("user", &cause.to_string()))?;
        if queues.is_empty() {
            self.revoke_logins(&name, 0, new.at);
            if self.reports_all_skips()
                && let Some(person) = self.state.credentials.people.get_mut(&name)
            {
                Arc::make_mut(person).has_left_groups = true;
            }
            self.pause_schedules_of(&name, "because its owner is in no group with a queue", |_, _| false);
            return Ok(());
        }

        if let Some(known) = self.state.tokens().find(&new.hash) {
            // The answer to the first try was lost.
            let is_own = self.state.user_of(known) == Some(&name);
            return if is_own { Ok(()) } else { Err(invalid("token", "another token has this text")) };
        }
        self.check_queues(queues)?;
        self.check_person(&name)?;
        check_room("tokens", self.state.tokens().all().len(), TOKENS_MAX)?;

        let access = Access::Tenant(queues.iter().cloned().collect());
        let token = new.token(name.clone(), access, Some(new.life_ms));
        self.create_token_of(&Arc::new(token), Some(&name))?;
        self.state.sso.people.insert(identity.clone(), name.clone());
        self.revoke_logins(&name, SSO_LOGINS_MAX, new.at);
        self.change_person(&name, &PersonPatch { queues: Some(queues.clone()), ..PersonPatch::default() })
    }

    /// Keeps the newest `kept` logins that have not expired. Those from invitations do not expire, and stay.
    fn revoke_logins(&mut self, name: &Name, kept: usize, now: LogicalTime) {
        let is_from_sign_in = |token: &Arc<Token>| {
            token.name == *name && token.expires_at.is_some() && matches!(token.access, Access::Tenant(_))
        };
        let mut logins: Vec<_> = self.state.tokens_of(name).into_iter().filter(is_from_sign_in).collect();
        logins.sort_by_key(|token| std::cmp::Reverse(token.created_at));

        for (place, token) in logins.iter().enumerate() {
            if place >= kept || token.expires_at <= Some(now) {
                self.remove_token(token.hash.id());
            }
        }
    }

    fn link(&mut self, name: &Name, subject: &Arc<str>) -> Result<(), Rejection> {
        check_text("sso_subject", subject)?;
        let sso = self.state.sso();
        let settings = sso.settings.as_ref().ok_or_else(|| invalid("sso_subject", "run `sso set` first"))?;
        if !self.state.people().contains_key(name) {
            return Err(invalid("user", "no person has this name"));
        }

        let identity: Identity = (Arc::clone(&settings.issuer), Arc::clone(subject));
        let earlier = sso.people.iter().find(|(_, known)| *known == name).map(|(earlier, _)| earlier.clone());
        if earlier.as_ref() == Some(&identity) {
            return Ok(());
        }

        // A subject that has signed in under a replaced link must not go on as that person.
        for replaced in earlier.iter().chain([&identity]) {
            if let Some(person) = self.state.sso.people.remove(replaced) {
                self.revoke_logins(&person, 0, self.state.now);
            }
        }
        self.state.sso.people.insert(identity, name.clone());
        Ok(())
    }
}

fn check_text(field: &str, text: &str) -> Result<(), Rejection> {
    if text.is_empty() || text.contains(char::is_control) {
        return Err(invalid(field, "it is not empty, and has no control character"));
    }
    check_length(field, text.len(), SSO_TEXT_BYTES_MAX)
}
