/** What a Flink process reports from its own metrics: failed commits, and its port for Prometheus. */
package io.slotkeeper.flink.metrics;
