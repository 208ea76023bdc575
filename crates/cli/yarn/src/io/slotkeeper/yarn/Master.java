package io.slotkeeper.yarn;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.File;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.Optional;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.yarn.api.records.ApplicationAttemptId;
import org.apache.hadoop.yarn.api.records.ContainerId;
import org.apache.hadoop.yarn.conf.YarnConfiguration;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The ApplicationMaster: starts, stops and lists the workers that the servers order.
 *
 * <p>An unexpected error ends the process. YARN then starts another attempt, which takes over the containers.
 */
public final class Master {
    static final String SETTINGS = "settings.json";
    static final String KEYTAB = "keytab";
    private static final Logger LOG = LoggerFactory.getLogger(Master.class);
    /** Longer than the time in which YARN counts failures. */
    private static final long LIFE_MILLIS_MIN = Client.FAILURE_WINDOW_MILLIS + 5_000;

    private Master() {
    }

    /** Takes no arguments. */
    public static void main(String[] arguments) throws Exception {
        ApplicationAttemptId attempt = ContainerId.fromString(System.getenv("CONTAINER_ID")).getApplicationAttemptId();
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> exit(error));

        Optional<String> problem = Client.checkJava("this node's JAVA_HOME must have Java 8");
        if (problem.isPresent()) {
            throw new Refusal(problem.get());
        }

        Settings settings = Settings.JSON.readValue(new File(SETTINGS), Settings.class);
        UserGroupInformation user = UserGroupInformation.getCurrentUser();
        Files.delete(Paths.get(SETTINGS));
        Files.delete(Paths.get(System.getenv(UserGroupInformation.HADOOP_TOKEN_FILE_LOCATION)));

        YarnConfiguration configuration = new YarnConfiguration();
        // The defaults pause for 30 s in a failover, and try a dead node for three minutes.
        configuration.setLong(YarnConfiguration.RESOURCEMANAGER_CONNECT_RETRY_INTERVAL_MS, 2_000);
        configuration.setLong(YarnConfiguration.CLIENT_NM_CONNECT_MAX_WAIT_MS, 20_000);
        Workers workers = new Workers();
        Heartbeats heartbeats = new Heartbeats(configuration, workers);

        Launcher launcher;
        try {
            if (settings.keytab != null) {
                // A separate login has no delegation token, which Hadoop would prefer even after its end.
                user = UserGroupInformation.loginUserFromKeytabAndReturnUGI(settings.principal, KEYTAB);
            }
            Folder folder = new Folder(configuration, user, new Path(settings.folder));
            folder.recordedWorkers().forEach(workers::recover);
            launcher = new Launcher(configuration, settings, folder, workers);
            heartbeats.register();
            new Heartbeats.Decommissions(configuration, user, folder, workers).watch();

            Program program = new Program(folder.downloadProgram(), settings.connection);
            String address = new Receiver(new Signer(settings.secret), launcher, workers).listen(program, settings.port);
            Election election = new Election(program, settings, attempt.getApplicationId());
            if (attempt.getAttemptId() == 1) {
                // Shows at once whether this node reaches the servers.
                election.hold();
            }
            new Thread(() -> announce(election, settings, address), "announce").start();
        } catch (IOException error) {
            // The first attempt has no workers to lose, and the user waits for the cause.
            if (attempt.getAttemptId() == 1) {
                heartbeats.failApplication(Refusal.describe(error));
            }
            throw error;
        }

        heartbeats.run(launcher);
    }

    /** Keeps the signed address in the election. The workers stay while the servers do not answer. */
    private static void announce(Election election, Settings settings, String address) {
        String signature = new Signer(settings.secret).sign("yarn." + settings.name, address.getBytes(UTF_8));
        long announcedTerm = 0;
        try {
            while (true) {
                try {
                    long term = election.hold();
                    if (term != announcedTerm) {
                        election.put(Election.ADDRESS, signature + " " + address);
                        announcedTerm = term;
                    }
                } catch (IOException error) {
                    LOG.warn("the servers may not know this ApplicationMaster: {}", error.getMessage());
                }
                Thread.sleep(Election.RENEWAL_MILLIS);
            }
        } catch (InterruptedException error) {
            exit(error);
        }
    }

    /** Two quick failures, as during an outage of HDFS, would make YARN end the application with all its workers. */
    private static void exit(Throwable error) {
        LOG.error("this attempt ends", error);
        try {
            Thread.sleep(Math.max(0, LIFE_MILLIS_MIN - ManagementFactory.getRuntimeMXBean().getUptime()));
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
        Runtime.getRuntime().halt(1);
    }
}
