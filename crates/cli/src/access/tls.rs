//! `slotkeeper tls`: makes a CA and the certificates of servers, without a cluster.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::json;
use slotkeeper_api::ids::Name;
use slotkeeper_base::tls::issue::{self, Issued};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::printer::Printer;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Tls {
    /// Make a CA for one cluster: ca.pem and ca-key.pem
    Ca {
        /// Directory for the files
        #[arg(long, value_name = "DIR", default_value = ".")]
        dir: PathBuf,
        /// The cluster's name in its certificates; a CA that replaces another needs the same
        #[arg(long, value_name = "NAME", default_value = "default", value_parser = Name::new)]
        cluster: Name,
        /// How long it is valid
        #[arg(long, value_name = "COUNT", default_value_t = 3650, value_parser = clap::value_parser!(u16).range(1..))]
        days: u16,
    },
    /// Make the certificate of a server: NAME.pem and NAME-key.pem
    Cert {
        /// The server's name
        #[arg(value_parser = file_name)]
        name: String,
        /// DNS names and IP addresses under which clients and other servers reach it; repeatable
        #[arg(
            long = "host",
            alias = "hosts",
            value_name = "HOST,...",
            value_delimiter = ',',
            required = true
        )]
        hosts: Vec<String>,
        /// Directory with the CA, and for the files
        #[arg(long, value_name = "DIR", default_value = ".")]
        dir: PathBuf,
        /// How long it is valid
        #[arg(long, value_name = "COUNT", default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..))]
        days: u16,
    },
}

fn file_name(text: &str) -> Result<String, &'static str> {
    let is_plain = (1..=64).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    is_plain.then(|| text.to_owned()).ok_or("a name has 1 to 64 letters, digits, `.`, `_` or `-`")
}

pub(crate) fn run(verb: &Tls, printer: Printer) -> Result<(), Failure> {
    let (dir, name, issued) = match verb {
        Tls::Ca { dir, cluster, days } => (dir, "ca", issue::authority(cluster.as_str(), *days)),
        Tls::Cert { name, hosts, dir, days } => {
            let ca = (dir.join("ca.pem"), dir.join("ca-key.pem"));
            (
                dir,
                name.as_str(),
                issue::server(
                    name,
                    &hosts.iter().map(|host| host.trim().to_owned()).collect::<Vec<_>>(),
                    *days,
                    (&ca.0, &ca.1),
                ),
            )
        }
    };
    let Issued { certificate, key } = issued.map_err(|error| Failure::usage(error.to_string()))?;
    let paths = [dir.join(format!("{name}.pem")), dir.join(format!("{name}-key.pem"))];
    if let Some(taken) = paths.iter().find(|path| path.exists()) {
        let failure =
            Failure::new(Exit::Refused, format!("{} exists, and no file is overwritten", taken.display()));
        return Err(failure.with_hint("move it away, or choose another name"));
    }
    let written = std::fs::create_dir_all(dir)
        .and_then(|()| create(&paths[1], &key, 0o600))
        .and_then(|()| create(&paths[0], &certificate, 0o644));
    written.map_err(|error| Failure::new(Exit::Unavailable, format!("{}: {error}", dir.display())))?;
    let [certificate, key] = paths.map(|path| path.display().to_string());
    printer
        .done(&json!({ "certificate": certificate, "key": key }), &format!("wrote {certificate} and {key}"));
    Ok(())
}

fn create(path: &Path, text: &str, mode: u32) -> std::io::Result<()> {
    let mut file = std::fs::File::options().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
