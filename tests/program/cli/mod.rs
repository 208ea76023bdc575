//! Recorded runs of the program against a scripted server: what it prints where, and how it ends.

mod agent;
mod alloc;
mod answers;
mod autoscale;
mod bench;
mod cluster;
mod configuration_reference;
mod failures;
mod flink;
mod input;
mod jobs;
mod manual;
mod queues_and_settings;
mod reference;
mod requirements;
mod run;
mod runs;
mod sim;
mod squeue;
mod usage;
mod watch;
mod workers;
