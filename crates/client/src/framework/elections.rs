//! Client calls for elections and their fenced records.

use std::time::Duration;

use slotkeeper_api::Page;
use slotkeeper_api::framework::elections::{
    Campaign, Election, ElectionDeleted, PutRecord, RecordRead, RecordWritten, Records, Resign,
};
use slotkeeper_api::ids::Revision;
use slotkeeper_api::units::DurationText;

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// Asks to hold an election, or renews the lease. The caller holds it if the answer names its candidate,
    /// until `lease_ms` after this call began.
    ///
    /// # Errors
    /// See [`ClientError`]. After an error the candidate may have won; calling again finds out.
    pub async fn campaign(&self, name: &str, campaign: &Campaign) -> Result<Election, ClientError> {
        let target = Target::new(&["v1", "elections", name, "campaign"])?;
        let wait = Duration::from_millis(campaign.wait.map_or(0, |wait| wait.ms));
        self.call(Request::new(Method::Post, target).with_body(campaign)?.unkeyed().waiting(wait)).await
    }

    /// Ends the lease of `term`, if it has not ended.
    pub async fn resign(&self, name: &str, term: u64) -> Result<Election, ClientError> {
        let target = Target::new(&["v1", "elections", name, "resign"])?;
        self.call(Request::new(Method::Post, target).with_body(&Resign::new(term))?).await
    }

    /// One election; term 0 if it does not exist.
    pub async fn election(&self, name: &str) -> Result<Election, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "elections", name])?)).await
    }

    /// One election, as soon as its term is not `term` or after `wait`.
    pub async fn watch_election(
        &self,
        name: &str,
        term: u64,
        wait: Duration,
    ) -> Result<Election, ClientError> {
        let target = Target::new(&["v1", "elections", name])?
            .query("term", &term.to_string())
            .query("wait", &DurationText::from(wait).to_string());
        self.call(Request::new(Method::Get, target).waiting(wait)).await
    }

    /// All elections, page after page.
    pub async fn all_elections(&self) -> Result<Vec<Election>, ClientError> {
        let (mut all, mut cursor) = (Vec::new(), None::<String>);
        loop {
            let target = Target::new(&["v1", "elections"])?.query_if("cursor", cursor.as_deref());
            let page: Page<Election> = self.call(Request::new(Method::Get, target)).await?;
            all.extend(page.items);
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(all);
            }
        }
    }

    /// Deletes an election with all its records.
    pub async fn delete_election(&self, name: &str) -> Result<ElectionDeleted, ClientError> {
        self.call(Request::new(Method::Delete, Target::new(&["v1", "elections", name])?)).await
    }

    /// Writes a record.
    ///
    /// # Errors
    /// See [`ClientError`]; `stale_term` and `version_mismatch` say that nothing was written.
    pub async fn put_record(
        &self,
        name: &str,
        key: &str,
        put: &PutRecord,
    ) -> Result<RecordWritten, ClientError> {
        let target = Target::new(&["v1", "elections", name, "records", key])?;
        // Without its key, a retry of a conditional write could be refused because the first try succeeded.
        self.call(Request { repeatable: false, ..Request::new(Method::Put, target).with_body(put)? }).await
    }

    /// Deletes a record, if it exists.
    ///
    /// # Errors
    /// As [`Client::put_record`].
    pub async fn delete_record(
        &self,
        name: &str,
        key: &str,
        term: u64,
        if_version: Option<u64>,
    ) -> Result<RecordWritten, ClientError> {
        let target = Target::new(&["v1", "elections", name, "records", key])?
            .query("term", &term.to_string())
            .query_if("if_version", if_version.map(|version| version.to_string()).as_deref());
        self.call(Request::new(Method::Delete, target)).await
    }

    /// One record.
    ///
    /// # Errors
    /// See [`ClientError`]; `unknown_record` if it is absent.
    pub async fn record(&self, name: &str, key: &str) -> Result<RecordRead, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "elections", name, "records", key])?)).await
    }

    /// All records whose keys begin with `prefix`. The revision is that of the first page, so a watch from
    /// there misses no change.
    pub async fn records(&self, name: &str, prefix: &str) -> Result<Records, ClientError> {
        self.watch_records(name, prefix, Revision(0), Duration::ZERO).await
    }

    /// [`Client::records`], as soon as a record or the term has changed since the revision `after`, or after
    /// `wait`.
    pub async fn watch_records(
        &self,
        name: &str,
        prefix: &str,
        after: Revision,
        wait: Duration,
    ) -> Result<Records, ClientError> {
        let target = Target::new(&["v1", "elections", name, "records"])?.query("prefix", prefix);
        let first = (target.clone().query("after", &after.to_string()))
            .query("wait", &DurationText::from(wait).to_string());
        let mut all: Records = self.call(Request::new(Method::Get, first).waiting(wait)).await?;
        while let Some(cursor) = all.next_cursor.take() {
            let next = target.clone().query("cursor", &cursor);
            let page: Records = self.call(Request::new(Method::Get, next)).await?;
            all.items.extend(page.items);
            all.next_cursor = page.next_cursor;
        }
        Ok(all)
    }
}
