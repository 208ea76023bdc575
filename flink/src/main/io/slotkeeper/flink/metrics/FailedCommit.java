package io.slotkeeper.flink.metrics;

/** A record of the inbox: the newest commit that a sink has given up without failing its task. */
public final class FailedCommit {
    /** The output of that transaction is lost. */
    public static final String LOST = "commit.lost";
    /** A sink could not repeat a commit of its checkpoint, after an outage in which that may have expired. */
    public static final String UNCONFIRMED = "commit.unconfirmed";

    public long at;
    public String sink;
    public String clusterId;
}
