//! `slotkeeper requirements`: manages a job's declared requirements, with one file per subcommand.

mod clear;
mod get;
mod put;

use slotkeeper_api::framework::requirements::Requirements as Declared;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::allocations::reasons_text;
use crate::output::amounts::amounts;
use crate::output::table::Table;

/// Declares and shows what a job wants
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Requirements {
    Get(get::Get),
    Put(Box<put::Put>),
    Clear(clear::Clear),
}

pub(crate) async fn run(verb: &Requirements, context: &Context) -> Result<(), Failure> {
    match verb {
        Requirements::Get(get) => get::run(get, context).await,
        Requirements::Put(put) => put::run(put, context).await,
        Requirements::Clear(clear) => clear::run(clear, context).await,
    }
}

fn show(context: &Context, declared: &Declared) {
    context.printer.data(declared, |declared| table(declared).render());
    context.printer.talk(&format!("version {}", declared.version));
    for line in declared.requirements.iter().filter(|line| !line.moves.is_empty()) {
        let is_halted = line.moves.iter().any(|moving| moving.halted);
        let halted = if is_halted { "; halted, because a replacement has failed" } else { "" };
        context.printer.talk(&format!("`{}`: {} moving{halted}", line.name, line.moves.len()));
    }
}

fn table(declared: &Declared) -> Table {
    let mut table =
        Table::new(&["REQUIREMENT", "MIN", "DESIRED", "GRANTED", "PENDING", "PROFILE", "REASONS"]);
    for line in &declared.requirements {
        table.row([
            line.name.to_string(),
            line.min.to_string(),
            line.desired.to_string(),
            line.granted.to_string(),
            line.pending.to_string(),
            crate::capacity::devices::with_wanted(
                line.profile.as_ref().map_or("default slot".to_owned(), amounts),
                &line.devices,
            ),
            line.cause
                .clone()
                .filter(|_| line.reasons.is_empty())
                .unwrap_or_else(|| reasons_text(&line.reasons)),
        ]);
    }
    table
}
