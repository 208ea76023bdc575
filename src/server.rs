//! The server process: configuration, wiring, background checks and shutdown.

pub use slotkeeper_server::server::{
    ClusterStart, ConfigError, DevServer, Endpoint, Extensions, Listeners, Node, NodeDeps, SecurityOptions,
    ServerConfig, ServerError, ServerOptions, run, run_with,
};

// Names of an earlier release.
#[doc(hidden)]
pub use slotkeeper_server::server::NodeSeams;

/// Validated configuration of one server.
pub mod config {
    pub use slotkeeper_server::server::config::{
        ClusterStart, ConfigError, Endpoint, INITIAL_MEMBERS_MAX, ServerConfig,
    };
}

/// `slotkeeper dev`: a development cluster in one process.
pub mod dev {
    pub use slotkeeper_server::server::dev::{Dev, DevCluster, DevOptions, run};
}

/// Exit statuses of a server, and the errors that map to them.
pub mod exit {
    pub use slotkeeper_server::server::exit::{
        BROKEN, CLEAN, DIVERGENCE, QUARANTINE, RELEASE, STORAGE, ServerError, UNAVAILABLE, USAGE,
    };
}

/// Composition root: wires one server together, from the data directory to the HTTP listener.
pub mod node {
    pub use slotkeeper_server::server::node::{Listeners, Node, NodeDeps};

    // Names of an earlier release.
    #[doc(hidden)]
    pub use slotkeeper_server::server::node::NodeSeams;
}

/// File descriptor budget of the process.
pub mod open_files {
    pub use slotkeeper_server::server::open_files::raise;
}

/// Raw options of `slotkeeper server`, from flags, the environment and the configuration file.
pub mod options {
    pub use slotkeeper_server::server::options::{LogFormatOption, ProfileOption, ServerOptions};
}

/// Fail-stop panic hook: logs one line and ends the process.
pub mod panic_hook {
    pub use slotkeeper_server::server::panic_hook::install;
}

/// `slotkeeper recover`: builds a new data directory from the surviving directories of a cluster.
pub mod recover {
    pub use slotkeeper_server::server::recover::{
        RecoverOptions, Recovery, RecoveryError, RecoverySource, run,
    };

    // Names of an earlier release.
    #[doc(hidden)]
    pub use slotkeeper_server::server::recover::Survivor;
}

/// Shutdown signals: SIGTERM, SIGINT and SIGHUP.
pub mod signals {
    pub use slotkeeper_server::server::signals::StopSignals;
}

/// Reads files that people write: the text in any encoding that an editor marks, and TOML with exact errors.
pub mod text_file {
    pub use slotkeeper_server::server::text_file::{FILE_BYTES_MAX, from_toml, read, read_from};
}

/// Parsers for configuration values: durations, sizes, paths and addresses.
pub mod values {
    pub use slotkeeper_server::server::values::{
        ByteSizeText, DurationText, host_and_port, is_wildcard, optional_list, optional_path, path,
    };
}
