package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.ha.Plan;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import org.apache.flink.util.TimeUtils;

/** Compares an application's times with the timeout after which Kafka aborts a transaction. 0 is an unknown timeout. */
public final class TransactionTimes {
    private static final String KEY = "transaction.timeout.ms";
    /** The value of a property in Java's serialization: a text, or an Integer with or without its class description. */
    private static final Pattern SERIALIZED = Pattern.compile("(?s)" + Pattern.quote(KEY)
            + "(?:t..(\\d{1,12})|s(?:q....|r..java\\.lang\\.Integer.{20}(?:q....|r.{30}p))(....))");
    private static final Pattern WRITTEN = Pattern.compile(Pattern.quote(KEY) + "\\W{1,5}(\\d{1,12})");
    /** The default timeout of Kafka's own producer, and so a likely one for a sink that cannot be examined. */
    private static final long USUAL_TIMEOUT_MS = 60_000;

    private TransactionTimes() {}

    /** Searches the bytes of a plan. Reading its operators would run the program's code, and delay the start. */
    static long timeoutInPlan(byte[] serialized) {
        String text = new String(serialized, StandardCharsets.ISO_8859_1);
        if (!Pattern.compile("(?s)(DeliveryGuarantee|KafkaProducer\\$Semantic).{0,60}EXACTLY_ONCE").matcher(text).find()) {
            return 0;
        }
        return SERIALIZED.matcher(text).results().mapToLong(TransactionTimes::numberOf).min().orElse(0);
    }

    /**
     * How long a job may run on after its lease has expired, if it has transactions. No checkpoint completes meanwhile.
     * A job that stops in time repeats its open transactions, and one that runs on could checkpoint an expired one.
     */
    public static Optional<Duration> keepForMax(Plan plan, Duration lease) throws IOException {
        long timeoutMs = plan.takesCheckpoints() ? timeoutInPlan(plan.serialized()) : 0;
        if (timeoutMs == 0) {
            return Optional.empty();
        }

        // A transaction is up to one interval old when the outage begins. The other half is for the next checkpoint.
        long outageMs = (timeoutMs - plan.checkpointIntervalMs()) / 2;
        return Optional.of(Duration.ofMillis(Math.max(0, outageMs - lease.toMillis())));
    }

    /** Searches arguments, options or SQL. */
    static long timeoutInText(String text) {
        return WRITTEN.matcher(text).results().mapToLong(TransactionTimes::numberOf).min().orElse(0);
    }

    private static long numberOf(MatchResult found) {
        return found.group(1) != null
                ? Long.parseLong(found.group(1))
                : ByteBuffer.wrap(found.group(2).getBytes(StandardCharsets.ISO_8859_1)).getInt();
    }

    /** How long a new version may go without a checkpoint. */
    static long holdMs(long stableAfterMs, long timeoutMs) {
        return timeoutMs > 0 ? Math.min(stableAfterMs, timeoutMs / 2) : stableAfterMs;
    }

    /**
     * Whether a transaction of the newest checkpoint is old enough to have expired. Kafka 4 also refuses to repeat a
     * commit that has succeeded, so a refusal alone means nothing. A stop with a savepoint leaves no transaction open.
     */
    public static boolean mayHaveExpired(Election cluster) throws ApiException {
        long timeoutMs = cluster.read(Submission.KEY, Submission.class)
                .map(submission -> submission.transactionTimeoutMs).filter(ms -> ms > 0).orElse(USUAL_TIMEOUT_MS);
        long checkpointAt = RestorePoint.read(cluster).map(point -> point.checkpointAt).orElse(0L);
        return checkpointAt != 0 && System.currentTimeMillis() - checkpointAt >= timeoutMs / 2;
    }

    /** Says so if every transaction would expire. */
    static Optional<String> certainLoss(long intervalMs, long timeoutMs) {
        return Optional.of("checkpoints come every " + text(intervalMs) + ", and " + expiry(timeoutMs)
                        + "; shorten `execution.checkpointing.interval`, or raise that timeout")
                .filter(unused -> timeoutMs > 0 && intervalMs >= timeoutMs);
    }

    static List<String> warnings(RunView run, long timeoutMs) {
        List<String> warnings = new ArrayList<>();
        long stableAfterMs = run.specification.commitsEarly() ? 0 : run.specification.stableAfterMs;
        if (holdMs(stableAfterMs, timeoutMs) < stableAfterMs) {
            warnings.add("`stable_after` is " + text(stableAfterMs) + ", and " + expiry(timeoutMs)
                    + "; so a new version commits before it is stable, and a rollback keeps that output");
        } else if (timeoutMs == 0 && stableAfterMs >= USUAL_TIMEOUT_MS) {
            warnings.add("a new version takes no checkpoint for `stable_after`, which is " + text(stableAfterMs)
                    + "; a sink whose transactions expire sooner loses output");
        }
        return warnings;
    }

    private static String expiry(long timeoutMs) {
        return "Kafka aborts a transaction after " + text(timeoutMs) + " (`" + KEY + "`)";
    }

    private static String text(long ms) {
        return TimeUtils.formatWithHighestUnit(Duration.ofMillis(ms));
    }
}
