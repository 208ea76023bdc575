package io.slotkeeper.flink;

import io.slotkeeper.flink.controller.ControllerMain;
import io.slotkeeper.flink.launch.Arguments;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.launch.PrivateFiles;
import io.slotkeeper.flink.launch.Program;
import io.slotkeeper.flink.launch.Tls;
import io.slotkeeper.flink.launch.UnixAccount;
import io.slotkeeper.flink.launch.WebLogs;
import io.slotkeeper.flink.metrics.CommitReporter;
import io.slotkeeper.flink.metrics.PrometheusPort;
import io.slotkeeper.flink.resourcemanager.WorkerDriverFactory;
import io.slotkeeper.flink.storage.SharedFolders;
import io.slotkeeper.flink.storage.StorageProcess;
import io.slotkeeper.flink.warmup.WarmTaskManager;
import org.apache.flink.client.deployment.application.ApplicationClusterEntryPoint;
import org.apache.flink.client.program.PackagedProgram;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.plugin.PluginUtils;
import org.apache.flink.runtime.entrypoint.ClusterEntrypoint;
import org.apache.flink.runtime.entrypoint.ClusterEntrypointException;
import org.apache.flink.runtime.entrypoint.SessionClusterEntrypoint;
import org.apache.flink.runtime.entrypoint.component.DefaultDispatcherResourceManagerComponentFactory;
import org.apache.flink.runtime.entrypoint.component.DispatcherResourceManagerComponentFactory;
import org.apache.flink.runtime.util.EnvironmentInformation;
import org.apache.flink.runtime.util.JvmShutdownSafeguard;
import org.apache.flink.runtime.util.SignalHandler;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The main class of every Flink process that an agent launches. {@link Launch} describes the arguments. */
public final class Main {
    private Main() {}

    /** Runs the process until it ends. */
    public static void main(String[] arguments) {
        Logger log = LoggerFactory.getLogger(Main.class);
        SignalHandler.register(log);
        JvmShutdownSafeguard.installAsShutdownHook(log);
        try {
            UnixAccount.standInIfMissing();
            Launch launch = Launch.ofThisProcess(arguments);
            // Flink would log the JVM's options, which may have the value of a private variable.
            if (launch.role != Launch.Role.STORAGE && !launch.configuration.contains(Options.PRIVATE_DIR)) {
                EnvironmentInformation.logEnvironmentInfo(log, "Flink on Slotkeeper", Arguments.of(arguments));
            }
            if (launch.runsFlink()) {
                Tls.applyTo(launch.configuration);
                WebLogs.install(launch.configuration);
                PrometheusPort.publishOnceOpen(launch.configuration);
            }
            if (launch.runsFlink() && launch.role != Launch.Role.TASKMANAGER) {
                SharedFolders.localPaths(launch.configuration).forEach(SharedFolders::create);
            }

            if (launch.role == Launch.Role.STORAGE) {
                StorageProcess.serve(launch.configuration);
            } else if (launch.role == Launch.Role.TASKMANAGER) {
                CommitReporter.enable(launch.configuration);
                System.exit(new WarmTaskManager(launch.configuration).run());
            } else if (launch.role == Launch.Role.CONTROLLER) {
                ControllerMain.run(launch);
            } else if (launch.role == Launch.Role.SESSION) {
                ClusterEntrypoint.runClusterEntrypoint(new Session(launch));
            } else {
                ClusterEntrypoint.runClusterEntrypoint(Application.load(launch));
            }
        } catch (Exception | Error error) {
            log.error("Could not start.", error);
            exitWith(error);
        }
    }

    /**
     * Hands the leadership over at once: the agent reports the exit, which ends the lease. A process that is released
     * has lost its token and cannot resign.
     */
    public static void stepDown(String reason) {
        LoggerFactory.getLogger(Main.class).info("Exiting, because {}.", reason);
        Runtime.getRuntime().halt(0);
    }

    public static void exitWith(Throwable error) {
        printCauses(error);
        System.exit(1);
    }

    /** Prints to standard error, whose end the agent reports and {@code slotkeeper flink up} shows. */
    private static void printCauses(Throwable error) {
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            System.err.println(cause);
        }
    }

    // The `try` warning is about `close`, which Flink's base class declares with `throws Exception`.
    @SuppressWarnings("try")
    private static final class Session extends SessionClusterEntrypoint {
        private final WorkerDriverFactory resourceManagers;

        private Session(Launch launch) {
            super(launch.configuration);
            resourceManagers = new WorkerDriverFactory(launch);
        }

        @Override
        protected DispatcherResourceManagerComponentFactory createDispatcherResourceManagerComponentFactory(
                Configuration configuration) {
            return DefaultDispatcherResourceManagerComponentFactory.createSessionComponentFactory(resourceManagers);
        }

        @Override
        public void onFatalError(Throwable error) {
            try {
                printCauses(error);
                resourceManagers.reportFatal(error);
            } finally {
                super.onFatalError(error);
            }
        }

        @Override
        public void startCluster() {
            try {
                super.startCluster();
            } catch (ClusterEntrypointException error) {
                LOG.error("Could not start.", error);
                exitWith(error);
            }
        }
    }

    @SuppressWarnings("try")
    private static final class Application extends ApplicationClusterEntryPoint {
        private final WorkerDriverFactory resourceManagers;

        private Application(Configuration configuration, PackagedProgram program, WorkerDriverFactory resourceManagers) {
            super(configuration, program, resourceManagers);
            this.resourceManagers = resourceManagers;
        }

        private static Application load(Launch launch) throws Exception {
            Configuration configuration = launch.configuration;
            PrivateFiles.closeRecoveryFolder(configuration);

            // The jar may be on a file system that one of Flink's plug-ins provides.
            FileSystem.initialize(configuration, PluginUtils.createPluginManagerFromRootFolder(configuration));
            Program program = installSecurityContext(configuration).runSecured(() -> new Program(launch));
            configureExecution(configuration, program.packaged);
            program.shipFurtherJars();
            return new Application(configuration, program.packaged, new WorkerDriverFactory(launch));
        }

        @Override
        public void onFatalError(Throwable error) {
            try {
                printCauses(error);
                resourceManagers.reportFatal(error);
            } finally {
                super.onFatalError(error);
            }
        }

        @Override
        public void startCluster() {
            try {
                super.startCluster();
            } catch (ClusterEntrypointException error) {
                LOG.error("Could not start.", error);
                exitWith(error);
            }
        }
    }
}
