/** Blocking calls to Slotkeeper and to Flink's REST API, and the threads and timers that repeat them. */
package io.slotkeeper.flink.client;
