/** Flink's high-availability services: leadership, and the stores of job plans and checkpoints. */
package io.slotkeeper.flink.ha;
