package io.slotkeeper.flink.ha;

import java.time.Duration;
import java.util.concurrent.CountDownLatch;

/**
 * One term of this JobManager. It outlasts its lease by {@code slotkeeper.keep-for} while no server answers.
 *
 * <p>Another JobManager may lead by then, so without a lease this one only lets its tasks run:
 *
 * <ul>
 *   <li>A checkpoint needs a fenced write, so none completes and no sink commits.
 *   <li>Restoring tasks and ending a job change files and transactions, which no term fences. Both ask
 *       {@link #mayAct} first.
 * </ul>
 */
public final class Leadership {
    /** The term of an early leader, which prepares its job before it is elected. The servers refuse its writes. */
    static final long EARLY = Long.MAX_VALUE;

    public volatile long term;

    private final CountDownLatch elected = new CountDownLatch(1);

    private volatile Duration keepFor;
    private volatile long leaseEndNanos;
    private volatile boolean isOver;

    public Leadership(long term, long leaseEndNanos, Duration keepFor) {
        this.term = term;
        this.leaseEndNanos = leaseEndNanos;
        this.keepFor = keepFor;
    }

    public boolean isEarly() {
        return term == EARLY;
    }

    void elect(long wonTerm, long nanoTime) {
        leaseEndNanos = nanoTime;
        term = wonTerm;
        elected.countDown();
    }

    /** Returns false if the thread is interrupted. */
    public boolean awaitElection() {
        try {
            if (isEarly()) {
                elected.await();
            }
            return true;
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return false;
        }
    }

    void renewUntil(long nanoTime) {
        leaseEndNanos = nanoTime;
    }

    synchronized void limitKeepFor(Duration limit) {
        if (limit.compareTo(keepFor) < 0) {
            keepFor = limit;
        }
    }

    void end() {
        isOver = true;
    }

    /** Once false, it stays false. */
    public boolean lasts() {
        return !endIfOverdue(keepFor);
    }

    /** Whether the lease holds. If not, the leadership ends, because Flink does not repeat a refused step. */
    public boolean mayAct() {
        return !endIfOverdue(Duration.ZERO);
    }

    Duration timeLeft() {
        return keepFor.plusNanos(leaseEndNanos - System.nanoTime());
    }

    private boolean endIfOverdue(Duration allowance) {
        if (!isEarly() && System.nanoTime() - leaseEndNanos >= allowance.toNanos()) {
            end();
        }
        return isOver;
    }
}
