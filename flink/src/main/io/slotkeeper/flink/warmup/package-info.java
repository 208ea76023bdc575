/** Does ahead, in a process that stands by, the work that a cold JVM would do while the job is down. */
package io.slotkeeper.flink.warmup;
