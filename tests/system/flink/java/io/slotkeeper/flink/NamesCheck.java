package io.slotkeeper.flink;

import java.io.ObjectStreamClass;
import java.util.List;
import org.apache.flink.runtime.highavailability.HighAvailabilityServicesFactory;

/** Checks the class names that other releases use. They are strings, so that a refactoring tool leaves them alone. */
public final class NamesCheck {
    private static final String PACKAGE = "io.slotkeeper.flink.";

    private NamesCheck() {}

    /** Throws at the first class that is missing, or no longer fits its use. */
    public static void main(String[] arguments) throws ReflectiveOperationException {
        // Users write this name into config.yaml.
        load("SlotkeeperHaServicesFactory").asSubclass(HighAvailabilityServicesFactory.class).getConstructor();

        // An agent's `flink/launch` starts the first two, also from the installed plug-in of another release.
        // The other two are an application's main class, which Flink keeps in the job's configuration.
        for (String name : List.of("JvmOptions", "Main", "PythonRunner", "SqlRunner")) {
            load(name).getMethod("main", String[].class);
        }

        // Flink serializes these within failures and checkpoints, which a process of another release may read.
        for (String name : List.of("ApiException", "Refusal", "BorrowedState$BorrowedFile")) {
            if (ObjectStreamClass.lookup(load(name)).getSerialVersionUID() != 1) {
                throw new AssertionError(name + " has another serialVersionUID");
            }
        }
    }

    private static Class<?> load(String name) throws ClassNotFoundException {
        return Class.forName(PACKAGE + name);
    }
}
