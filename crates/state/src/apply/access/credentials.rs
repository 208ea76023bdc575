//! Applies the commands of invitations and of the tokens that they give.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_length, check_room, invalid};
use crate::entities::access::credentials::{INVITATIONS_MAX, InvitedWorker, MACHINE_TOKENS_MAX};
use crate::token::{Access, TOKEN_QUEUES_MAX, Token, TokenHash, TokenId};
use crate::{
    Acceptor, CredentialCommand, FeatureLevel, Invitation, Name, NewToken, Rejection, Reply, TaskManagerId,
    Unaccepted,
};

fn refused(cause: Unaccepted) -> Rejection {
    invalid("invitation", &cause.to_string())
}

impl Transaction<'_> {
    pub(crate) fn credential_command(&mut self, command: &CredentialCommand) -> Result<Reply, Rejection> {
        match command {
            CredentialCommand::CreateToken(token, user) => drop(self.create_token_of(token, Some(user))?),
            CredentialCommand::ChangePerson(name, patch) => self.change_person(name, patch)?,
            CredentialCommand::ClaimElection(name, queue, person) => {
                self.claim_election_for(name, queue, person)?
            }
            CredentialCommand::Invite(invitation) => self.invite(invitation)?,
            CredentialCommand::RevokeInvitation(id) => {
                let known = self.state.credentials.invitations.get_mut(id);
                Arc::make_mut(known.ok_or_else(|| refused(Unaccepted::Unknown))?).is_revoked = true;
            }
            CredentialCommand::Accept(hash, acceptor, new) => self.accept(hash, acceptor, *new)?,
            CredentialCommand::Renew(id, key, new) => {
                self.state.check_key(id, key).map_err(refused)?;
                if self.create_token_of(&new.of_worker(id).into(), None)? {
                    self.note_worker_token(id, *key, new.hash.id());
                }
            }
        }
        Ok(Reply::Done)
    }

    /// Returns whether the token is new.
    pub(crate) fn create_token_of(
        &mut self,
        token: &Arc<Token>,
        user: Option<&Name>,
    ) -> Result<bool, Rejection> {
        let is_new = self.state.tokens().find(&token.hash).is_none();
        if !is_new && self.state.user_of(token) != user {
            return Err(invalid("token", "another token has this text"));
        }
        user.map_or(Ok(()), |user| self.check_person(user))?;
        self.create_token(token)?;
        if let Some(user) = user.filter(|user| !self.state.people().contains_key(*user)) {
            self.note_person(user, &token.access);
        }
        self.state.credentials.users.extend(user.map(|user| (token.hash.id(), user.clone())));
        Ok(is_new)
    }

    fn invite(&mut self, invitation: &Arc<Invitation>) -> Result<(), Rejection> {
        if let Some((name, access)) = invitation.person() {
            self.check_person(name)?;
            check_length("queues", self.person_with(name, access).queues.len(), TOKEN_QUEUES_MAX)?;
        }

        let all = &mut self.state.credentials.invitations;
        if let Some(known) = all.get(&invitation.hash.id()) {
            let is_same = (known.hash, &known.invitee) == (invitation.hash, &invitation.invitee);
            return if is_same { Ok(()) } else { Err(invalid("secret", "another invitation has it")) };
        }
        if all.len() >= INVITATIONS_MAX {
            let ended = all.values().filter(|known| known.obstacle(invitation.created_at).is_some());
            if let Some(oldest) = ended.min_by_key(|known| known.created_at).map(|known| known.hash.id()) {
                all.remove(&oldest);
            }
        }
        check_room("invitations", all.len(), INVITATIONS_MAX)?;
        all.insert(invitation.hash.id(), Arc::clone(invitation));

        if let Some((name, access)) = invitation.person() {
            self.note_person(name, access);
            if matches!(access, Access::Tenant(_)) {
                self.update_logins(name);
            }
        }
        Ok(())
    }

    fn accept(&mut self, hash: &TokenHash, acceptor: &Acceptor, new: NewToken) -> Result<(), Rejection> {
        let token = self.state.invited_token(hash, acceptor, new).map_err(refused)?;
        let user = self.state.invitation(hash).and_then(Invitation::person).map(|(name, _)| name.clone());
        if !self.create_token_of(&token.into(), user.as_ref())? {
            return Ok(());
        }
        if let Acceptor::Worker(id, key) = acceptor {
            // A reinstalled machine takes the place of the earlier one.
            if self.state.check_key(id, key).is_err() {
                self.remove_invited_worker(id);
            }
            self.note_worker_token(id, *key, new.hash.id());
        }
        if let Some(invitation) = self.state.credentials.invitations.get_mut(&hash.id()) {
            Arc::make_mut(invitation).uses += 1;
        }
        Ok(())
    }

    fn note_worker_token(&mut self, id: &TaskManagerId, key: TokenHash, token: TokenId) {
        let workers = &mut self.state.credentials.workers;
        let mut tokens = workers.remove(id).map(|known| known.tokens).unwrap_or_default();
        tokens.push(token);
        let replaced = (tokens.len() > MACHINE_TOKENS_MAX).then(|| tokens.remove(0));
        workers.insert(id.clone(), InvitedWorker { key, tokens });
        if let Some(replaced) = replaced {
            self.remove_token(replaced);
        }
    }

    fn remove_invited_worker(&mut self, id: &TaskManagerId) {
        let removed = self.state.credentials.workers.remove(id);
        for token in removed.into_iter().flat_map(|worker| worker.tokens) {
            self.remove_token(token);
        }
    }

    /// A revoked worker must not get another token with its key, or act with the tokens of its work.
    pub(crate) fn end_credentials_of(&mut self, token: &Token) {
        self.state.credentials.users.remove(&token.hash.id());
        if let Access::Worker(id) = &token.access
            && self.state.is_renewed(token)
        {
            self.remove_invited_worker(id);
            if self.state.feature_level() >= FeatureLevel::FIVE {
                let held: Vec<_> = self
                    .state
                    .task_managers
                    .get(id)
                    .into_iter()
                    .flat_map(|own| own.slots.allocations().copied())
                    .collect();
                held.into_iter().for_each(|allocation| self.remove_allocation_token(allocation));
            }
        }
    }
}
