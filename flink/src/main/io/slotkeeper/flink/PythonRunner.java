package io.slotkeeper.flink;

import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import org.apache.flink.client.program.PackagedProgramUtils;
import org.apache.flink.client.program.ProgramAbortException;

/** The main class of a Python application. Flink's driver alone reports an exit code, and no exception. */
public final class PythonRunner {
    private PythonRunner() {}

    /** Takes the arguments of Flink's driver. */
    public static void main(String[] arguments) throws Throwable {
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        PrintStream original = System.out;
        Output output = new Output(original);
        System.setOut(output);
        try {
            loader.loadClass(PackagedProgramUtils.getPythonDriverClassName())
                    .getMethod("main", String[].class)
                    .invoke(null, (Object) arguments);
        } catch (InvocationTargetException error) {
            if (error.getCause() instanceof ProgramAbortException && output.exception != null) {
                // The status shows only the innermost exception. The driver has logged its own.
                throw new IllegalStateException("Python: " + output.exception);
            }
            throw error.getCause();
        } finally {
            System.setOut(original);
        }
    }

    /** The driver prints each line of Python's output. This keeps the exception of the last traceback. */
    private static final class Output extends PrintStream {
        private boolean inTraceback;
        private volatile String exception;

        private Output(PrintStream original) {
            super(original, true);
        }

        @Override
        public synchronized void println(String line) {
            super.println(line);
            if (line == null) {
                return;
            }
            if (line.startsWith("  File \"")) {
                inTraceback = true;
            } else if (inTraceback && !line.startsWith(" ")) {
                inTraceback = false;
                exception = line;
            } else if (exception != null && (line.startsWith(": ") || line.startsWith("Caused by: "))) {
                // Py4J appends the exception of a call into Java.
                exception = line.split(": ", 2)[1];
            }
        }
    }
}
