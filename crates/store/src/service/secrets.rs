//! The secrets of jobs. The store keeps each as a folder that only its owner can use.
//!
//! The chunk of a secret begins with a prefix that only the servers can compute, so its id confirms no guess
//! of the value.

use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::store::{ContentId, Dir, DirAccess, NewDir};
use slotkeeper_api::workload::secrets::SECRET_BYTES_MAX;
use slotkeeper_api::workload::work_files::StoredDir;
use slotkeeper_state::{Name, QueueName};

use super::dirs::Sender;
use super::{OpenStore, ServiceError, dirs};

impl OpenStore {
    pub async fn put_secret(
        &self,
        queue: QueueName,
        owner: Option<Name>,
        value: &str,
    ) -> Result<Dir, ServiceError> {
        if !(1..=SECRET_BYTES_MAX).contains(&value.len()) || value.contains('\0') {
            return Err(ServiceError::invalid("value", "it has 1 byte to 64 KiB, and no NUL".to_owned()));
        }

        let scope = format!("secret {queue} {}", owner.as_ref().map_or("", Name::as_str));
        let prefix = ContentId::of(&[&self.salt().await?[..], scope.as_bytes()].concat());
        let chunk = format!("{prefix}\0{value}");
        let id = ContentId::of(chunk.as_bytes());

        self.put_dir_chunk(queue.clone(), &Sender::Operator, id, chunk.into()).await?;
        let dir = NewDir { chunk_ids: vec![id], access: Some(DirAccess::Owner), ..NewDir::default() };
        self.put_dir(queue, &Sender::Operator, dir, owner).await
    }

    pub async fn secret(&self, name: &str, dir: &StoredDir) -> Result<String, ServiceError> {
        let gone =
            || ServiceError::new(ProblemCode::OutputRemoved, format!("the store has no secret for `{name}`"));
        let Some(&[id]) = self.chunks_of(&dirs::key_of(dir)).await?.as_deref() else { return Err(gone()) };

        let chunk = self.dir_chunk(dir, id).await?;
        let parts = str::from_utf8(&chunk).ok().and_then(|text| text.split_once('\0'));
        let (_, value) = parts.filter(|(prefix, _)| prefix.parse::<ContentId>().is_ok()).ok_or_else(gone)?;
        Ok(value.to_owned())
    }
}
