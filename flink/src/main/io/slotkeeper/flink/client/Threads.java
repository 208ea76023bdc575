package io.slotkeeper.flink.client;

import java.time.Duration;
import org.apache.flink.util.concurrent.ExecutorThreadFactory;

/** The plug-in's background threads. They are daemons, and an uncaught exception in one ends the process. */
public final class Threads {
    /** The pause before a background loop repeats a step that failed. */
    public static final Duration RETRY_DELAY = Duration.ofMillis(500);

    private Threads() {}

    public static Thread create(String name, Runnable work) {
        return new ExecutorThreadFactory("slotkeeper-" + name).newThread(work);
    }

    /** Sleeps. Returns false if the thread is interrupted, and leaves its interrupt flag set. */
    public static boolean pause(Duration duration) {
        try {
            Thread.sleep(duration.toMillis());
            return true;
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return false;
        }
    }
}
