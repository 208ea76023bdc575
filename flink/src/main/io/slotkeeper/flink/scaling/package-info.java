/** The autoscaler, which measures a job and chooses each vertex's parallelism. */
package io.slotkeeper.flink.scaling;
