package io.slotkeeper.flink.client;

import java.time.Duration;

/** Measures time on the monotonic clock. */
public final class Stopwatch {
    private long startNanos = System.nanoTime();

    public void reset() {
        startNanos = System.nanoTime();
    }

    public boolean exceeds(Duration duration) {
        return elapsed().compareTo(duration) >= 0;
    }

    public Duration elapsed() {
        return Duration.ofNanos(System.nanoTime() - startNanos);
    }
}
