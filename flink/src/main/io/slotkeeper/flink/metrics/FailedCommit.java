package io.slotkeeper.flink.metrics;

/** A record of the inbox: the newest commit that a sink has given up. */
public final class FailedCommit {
    /** The controller finds out whether the task has gone on without that output. */
    public static final String WHILE_RUNNING = "commit.running";
    /** A sink could not repeat a commit of its checkpoint, after an outage in which that may have expired. */
    public static final String AT_RESTORE = "commit.restoring";

    public long at;
    public String sink;
    public String clusterId;
}
