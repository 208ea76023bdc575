/** Prepares a Flink process: its arguments, options, variables, memory and program. */
package io.slotkeeper.flink.launch;
