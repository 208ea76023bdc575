package io.slotkeeper.flink.storage;

import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.controller.RunView;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.resourcemanager.JobReport;
import java.io.IOException;
import java.io.Serializable;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.fs.UnsupportedFileSystemSchemeException;
import org.apache.flink.util.ExceptionUtils;

/**
 * Runs the controller's calls to the storage, one at a time and each within a time limit.
 *
 * <p>A remote file system is reached through a {@link StorageProcess}. A local one needs no identity.
 */
public final class Storage {
    /** A mount that hangs keeps the thread of each call. */
    private static final int THREADS_MAX = 16;
    private static final ExecutorService THREADS = new ThreadPoolExecutor(
            0, THREADS_MAX, 1, TimeUnit.MINUTES, new SynchronousQueue<>(), work -> Threads.create("storage", work));

    private final Duration timeLimit;
    private StorageProcess process;
    private RunView identity;
    private Future<?> running;

    /** It may run in another process, so it captures only plain values. */
    public interface Call<T> extends Serializable {
        T run() throws Exception;
    }

    public Storage(Duration timeLimit) {
        this.timeLimit = timeLimit;
    }

    /** {@code locations} are the paths that the call uses. */
    public <T> T call(RunView run, Collection<String> locations, Call<T> call) throws IOException {
        try {
            boolean isLocal = locations.stream().allMatch(location -> isLocal(run.configuration, location));
            Future<T> answer = THREADS.submit(() -> isLocal ? call.run() : processOf(run).call(call));
            synchronized (this) {
                running = answer;
            }
            return answer.get(timeLimit.toMillis(), TimeUnit.MILLISECONDS);
        } catch (ExecutionException error) {
            close();
            throw new IOException(describe(error.getCause()));
        } catch (TimeoutException | InterruptedException | CancellationException | RejectedExecutionException error) {
            close();
            throw new IOException(locations.iterator().next() + " gives no answer within " + timeLimit.toSeconds() + " s");
        }
    }

    public boolean isRestorePoint(RunView run, String location) throws IOException {
        return call(run, List.of(location), () -> StateFiles.isRestorePoint(location));
    }

    /** The completed savepoint in a folder. */
    public Optional<String> savepointIn(RunView run, String folder) throws IOException {
        return Optional.ofNullable(call(run, List.of(folder), () -> StateFiles.savepointIn(folder).orElse(null)));
    }

    /** Ends the child process, and any call. A later call starts another. */
    public synchronized void close() {
        if (running != null) {
            running.cancel(true);
        }
        endProcess();
    }

    private synchronized void endProcess() {
        if (process != null) {
            process.end();
        }
        process = null;
        identity = null;
    }

    private StorageProcess processOf(RunView run) throws IOException, InterruptedException {
        // Outside the lock, because `close` must not wait for the store.
        VersionFolder.of(run.configuration, run.configuration.get(Options.PRIVATE_DIR));

        synchronized (this) {
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
            if (identity != run) {
                endProcess();
                process = new StorageProcess(run.configuration, run.options);
                identity = run;
            }
            return process;
        }
    }

    static boolean isLocal(Configuration configuration, String location) {
        boolean hasScheme = location.matches("(?s)[^/]*:.*");
        return (hasScheme ? location : configuration.getString("fs.default-scheme", "file:")).startsWith("file:");
    }

    /** The innermost cause, except for a missing plug-in, which only the outer one names. */
    static String describe(Throwable error) {
        if (error instanceof UnsupportedFileSystemSchemeException) {
            return JobReport.rootCause(error.getMessage());
        }
        return JobReport.rootCause(ExceptionUtils.stringifyException(error)).replaceFirst("^java.io.IOException: ", "");
    }
}
