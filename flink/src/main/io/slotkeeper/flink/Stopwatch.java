package io.slotkeeper.flink;

import java.time.Duration;

/** Measures time on the monotonic clock. */
final class Stopwatch {
    private long startNanos = System.nanoTime();

    void reset() {
        startNanos = System.nanoTime();
    }

    boolean exceeds(Duration duration) {
        return Duration.ofNanos(System.nanoTime() - startNanos).compareTo(duration) >= 0;
    }
}
