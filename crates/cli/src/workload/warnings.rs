//! Refuses work that is valid, and probably does not do what was meant, unless the user gives `--yes`.

use std::fmt::Display;
use std::path::Path;

use slotkeeper_api::workload::batches::InputFile;
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::sweeps::{self, Mistake, Scripts, TableOutline};
use slotkeeper_base::terminal::printable;

use super::input_dir;
use crate::context::Context;
use crate::failure::Failure;

pub(crate) fn refuse_unless_confirmed(mistake: impl Display, context: &Context) -> Result<(), Failure> {
    if context.is_confirmed() {
        return Ok(());
    }
    Err(Failure::usage(printable(&mistake.to_string())).with_hint("if that is meant, add `--yes`"))
}

/// Scripts pass `--yes` to every command, so that option does not excuse a missing column.
fn check_columns(launch: &Launch, scripts: &Scripts, variables: &[String]) -> Result<(), Failure> {
    match sweeps::check(launch, scripts, Some(&TableOutline::accepted(variables.to_vec())), true) {
        Err(mistake @ Mistake::NoColumn { .. }) => Err(Failure::usage(printable(&mistake.to_string()))),
        _ => Ok(()),
    }
}

/// Returns whether the request must say that it is confirmed. The servers apply the same rules, but do not
/// get the scripts.
pub(crate) fn check_batch(
    launch: &Launch,
    scripts: &Scripts,
    table: Option<&TableOutline>,
    is_array: bool,
    context: &Context,
) -> Result<bool, Failure> {
    if let Some(table) = table {
        check_columns(launch, scripts, &table.variables)?;
    }

    let checked = sweeps::check(launch, scripts, table, is_array).and(sweeps::check_command(launch, scripts));
    checked.or_else(|mistake| refuse_unless_confirmed(mistake, context))?;
    Ok(sweeps::check(launch, &Scripts::new(), table, is_array).is_err())
}

/// The checks cannot tell whether a task runs a script that the command does not name.
pub(crate) fn warn_of_other_scripts(files: &[InputFile], named: &Scripts, context: &Context) {
    for InputFile { path, content, .. } in files.iter().filter(|file| !named.contains_key(&file.path)) {
        let is_script = Path::new(path).extension().is_some_and(|extension| extension == "sh");
        if is_script && content.windows(2).any(|pair| pair == b"\r\n") {
            context.printer.talk(&printable(&format!("warning: {}", Mistake::LineEnds(path.clone()))));
        }
    }
}

/// Checks the scripts of a new folder for a batch that the cluster has. `variables` are those of its table.
pub(crate) fn check_folder(
    folder: &Path,
    launch: &Launch,
    variables: &[String],
    context: &Context,
) -> Result<(), Failure> {
    let scripts = input_dir::scripts(launch, &[], Some(folder));
    let checked = if variables.is_empty() {
        sweeps::check_command(launch, &scripts)
    } else {
        check_columns(launch, &scripts, variables)?;
        sweeps::check(launch, &scripts, Some(&TableOutline::accepted(variables.to_vec())), true)
    };
    checked.or_else(|mistake| refuse_unless_confirmed(mistake, context))
}
