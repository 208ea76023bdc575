//! The launch options that several request types share.
//!
//! They are no flattened struct, because serde cannot refuse unknown members beside one. Each type also keeps
//! its own order of members, because an idempotency key is bound to the bytes of its request.

/// Declares a struct in which `use NAME,` stands for the launch option of that name.
///
/// The meaning of `max_duration`, `files_id` and `dir_id` depends on the request, so the struct documents
/// those. The macro reads one field at a time, and `@[[HEAD] FIELDS]` holds what it has read.
macro_rules! with_launch_options {
    ($(#[$($attribute:tt)*])* pub struct $name:ident { $($rest:tt)* }) => {
        with_launch_options! { @[[$(#[$($attribute)*])* pub struct $name]] $($rest)* }
    };
    (@[$($read:tt)*] $(#[$($attribute:tt)*])* pub $field:ident: $type:ty, $($rest:tt)*) => {
        with_launch_options! { @[$($read)* $(#[$($attribute)*])* pub $field: $type,] $($rest)* }
    };
    (@[[$($head:tt)*] $($fields:tt)*]) => {
        $($head)* { $($fields)* }
    };

    (@$read:tt use exclusive, $($rest:tt)*) => { with_launch_options! { @$read
        /// Whether the TaskManagers may hold slots of this job only.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub exclusive: bool,
        $($rest)*
    }};
    (@$read:tt $(#[$($doc:tt)*])+ use max_duration, $($rest:tt)*) => { with_launch_options! { @$read
        $(#[$($doc)*])+
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<String>)]
        pub max_duration: Option<crate::units::DurationText>,
        $($rest)*
    }};
    (@$read:tt use devices, $($rest:tt)*) => { with_launch_options! { @$read
        /// The devices of each slot, by kind: below 1 a share of one device, otherwise 1 to 64 whole devices.
        #[serde(
            default,
            deserialize_with = "crate::unique_map",
            skip_serializing_if = "std::collections::BTreeMap::is_empty"
        )]
        #[schema(value_type = std::collections::BTreeMap<String, f64>, example = json!({"gpu": 0.46}))]
        pub devices: crate::capacity::devices::DeviceRequest,
        $($rest)*
    }};
    (@$read:tt use on_disconnect, $($rest:tt)*) => { with_launch_options! { @$read
        /// Whether the work outlives its TaskManager's lease; for launched work, missing is the setting
        /// `keep_for`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub on_disconnect: Option<crate::workload::launch::OnDisconnect>,
        $($rest)*
    }};
    (@$read:tt $(#[$($doc:tt)*])+ use files_id, $($rest:tt)*) => { with_launch_options! { @$read
        $(#[$($doc)*])+
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub files_id: Option<String>,
        $($rest)*
    }};
    (@$read:tt $(#[$($doc:tt)*])+ use dir_id, $($rest:tt)*) => { with_launch_options! { @$read
        $(#[$($doc)*])+
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub dir_id: Option<String>,
        $($rest)*
    }};
    (@$read:tt use env_files, $($rest:tt)*) => { with_launch_options! { @$read
        /// Secret variables, by their names.
        #[serde(
            default,
            deserialize_with = "crate::unique_map",
            skip_serializing_if = "std::collections::BTreeMap::is_empty"
        )]
        pub env_files: std::collections::BTreeMap<String, crate::workload::secrets::EnvFile>,
        $($rest)*
    }};
    (@$read:tt use chdir, $($rest:tt)*) => { with_launch_options! { @$read
        /// The directory in which the processes start.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub chdir: Option<String>,
        $($rest)*
    }};
    (@$read:tt use stop_grace, $($rest:tt)*) => { with_launch_options! { @$read
        /// The time between SIGTERM and SIGKILL, up to the launcher's `stop_grace_max`; missing is its
        /// `stop_grace`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<String>)]
        pub stop_grace: Option<crate::units::DurationText>,
        $($rest)*
    }};
    (@$read:tt use signal, $($rest:tt)*) => { with_launch_options! { @$read
        /// A signal for the first process, so long before `max_duration` and at the notice of a preemption or
        /// drain.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<String>, example = "USR1@90s")]
        pub signal: Option<crate::workload::stop::StopSignal>,
        $($rest)*
    }};
    (@$read:tt use image, $($rest:tt)*) => { with_launch_options! { @$read
        /// The image in which the process runs, such as `python:3.12`. Its launcher must allow it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub image: Option<String>,
        $($rest)*
    }};
    (@$read:tt use setup, $($rest:tt)*) => { with_launch_options! { @$read
        /// Builds the environment of the processes, once on each machine.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub setup: Option<crate::workload::setup::Setup>,
        $($rest)*
    }};
    (@$read:tt use use_entrypoint, $($rest:tt)*) => { with_launch_options! { @$read
        /// Whether the command goes to the image's `ENTRYPOINT`, as in Docker.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub use_entrypoint: bool,
        $($rest)*
    }};
}

pub(crate) use with_launch_options;
