//! Example and property tests of the domain.
//!
//! Each `rules_*` file covers one resource. `properties` replays, splits, restores and retries random logs
//! from `generator`. `golden` compares bytes and hashes with earlier releases, and `processes` replays in two
//! processes.

mod elections;
mod examples;
mod examples_operations;
mod examples_work;
mod follower;
mod formats;
mod generator;
mod generator_operations;
mod generator_work;
mod golden;
mod model;
mod processes;
mod properties;
mod reach;
mod rules_allocations;
mod rules_batches;
mod rules_credentials;
mod rules_devices;
mod rules_disconnect;
mod rules_edits;
mod rules_elections;
mod rules_expiry;
mod rules_feature_level;
mod rules_health;
mod rules_history;
mod rules_idempotency;
mod rules_job_details;
mod rules_jobs;
mod rules_key_sequences;
mod rules_queue_tree;
mod rules_queues;
mod rules_requirements;
mod rules_runs;
mod rules_schedules;
mod rules_sessions;
mod rules_sso;
mod rules_stages;
mod rules_takeover;
mod rules_task_managers;
mod rules_teams;
mod rules_together;
mod rules_work;
mod story;
