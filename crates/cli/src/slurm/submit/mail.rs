//! `--mail-type` and `--mail-user` become notifications. They never keep a job from being submitted.

use std::io::{IsTerminal as _, stderr, stdout};

use rustix::fs::fstat;
use slotkeeper_api::workload::batches::BatchRequest;
use slotkeeper_api::workload::notifications::NotifyEvent::{self, Begin, End, Fail};
use slotkeeper_base::terminal::printable;

use crate::context::Context;
use crate::slurm::getopt::ParsedOptions;
use crate::slurm::say;
use crate::workload::batch::submit::{NO_RECEIVER, lacks_receiver};

const MAIL_USER_BYTES_MAX: usize = 256;

/// `None` for a type that Slotkeeper cannot report.
fn events_of(mail_type: &str) -> Option<&'static [NotifyEvent]> {
    match mail_type.trim().to_uppercase().as_str() {
        "NONE" => Some(&[]),
        "BEGIN" => Some(&[Begin]),
        "END" => Some(&[End]),
        "FAIL" | "INVALID_DEPEND" | "TIME_LIMIT" => Some(&[Fail]),
        "ALL" => Some(&[Begin, End, Fail]),
        _ => None,
    }
}

fn wanted_events(given: &ParsedOptions) -> Vec<NotifyEvent> {
    let all: Vec<_> = given.list("mail-type").iter().filter_map(|name| events_of(name)).flatten().collect();
    [Begin, End, Fail].into_iter().filter(|event| all.contains(&event)).collect()
}

pub(super) fn add_to(request: &mut BatchRequest, given: &ParsedOptions) {
    request.notify = wanted_events(given);
    if request.notify.is_empty() {
        return;
    }

    let addresses = addresses(given);
    request.mail_user = (1..=MAIL_USER_BYTES_MAX).contains(&addresses.len()).then_some(addresses);
}

fn addresses(given: &ParsedOptions) -> String {
    let text = given.get("mail-user").unwrap_or_default();
    let addresses = text.split(|letter: char| letter == ',' || letter.is_whitespace() || letter.is_control());
    addresses.filter(|address| !address.is_empty()).collect::<Vec<_>>().join(",")
}

/// Also warns without a terminal, because a user who relies on a mail would otherwise wait for it.
pub(super) async fn warn_of_missing_mail(given: &ParsedOptions, context: &Context) {
    if program_reads_both_streams() {
        return;
    }
    let wants_mail = !wanted_events(given).is_empty();
    if wants_mail && lacks_receiver(context).await {
        return say(&format!("warning: --mail-type has no effect yet: {NO_RECEIVER}"));
    }

    if wants_mail && addresses(given).len() > MAIL_USER_BYTES_MAX {
        say(&format!(
            "warning: --mail-user has more than {MAIL_USER_BYTES_MAX} bytes, so only the job's owner gets mail"
        ));
    }

    let mut unsupported = given.list("mail-type");
    unsupported.retain(|name| events_of(name).is_none());
    if !unsupported.is_empty() {
        say(&format!(
            "warning: Slotkeeper sends no mail for --mail-type={}",
            printable(&unsupported.join(","))
        ));
    }
}

/// Some clients read the job's id from standard output and standard error together.
fn program_reads_both_streams() -> bool {
    let (Ok(output), Ok(errors)) = (fstat(stdout()), fstat(stderr())) else { return false };
    (output.st_dev, output.st_ino) == (errors.st_dev, errors.st_ino) && !stderr().is_terminal()
}
