package io.slotkeeper.yarn;

import java.io.File;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.Collections;
import java.util.EnumSet;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.security.KerberosAuthException;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.util.VersionInfo;
import org.apache.hadoop.yarn.api.records.ApplicationAttemptId;
import org.apache.hadoop.yarn.api.records.ApplicationId;
import org.apache.hadoop.yarn.api.records.ApplicationReport;
import org.apache.hadoop.yarn.api.records.ApplicationSubmissionContext;
import org.apache.hadoop.yarn.api.records.Resource;
import org.apache.hadoop.yarn.api.records.YarnApplicationState;
import org.apache.hadoop.yarn.client.api.YarnClient;
import org.apache.hadoop.yarn.conf.YarnConfiguration;
import org.apache.hadoop.yarn.exceptions.YarnException;

/** Submits and ends the application. Reads {@link Settings} from standard input, and writes {@code result.json}. */
public final class Client {
    private static final String TYPE = "Slotkeeper";
    private static final int MASTER_MEMORY_MIB = 512;
    /** YARN allows two attempts by default, but counts only the failures within this time. */
    static final long FAILURE_WINDOW_MILLIS = 10_000;
    private static final EnumSet<YarnApplicationState> LIVE = EnumSet.complementOf(
            EnumSet.of(YarnApplicationState.FINISHED, YarnApplicationState.FAILED, YarnApplicationState.KILLED));

    private final YarnConfiguration configuration = new YarnConfiguration();
    private final YarnClient yarn = YarnClient.createYarnClient();
    private final Settings settings;
    private final String sources;
    private final UserGroupInformation user;

    private Client(Settings settings, String sources) throws IOException {
        this.settings = settings;
        this.sources = sources;

        if (settings.keytab != null) {
            if (!UserGroupInformation.isSecurityEnabled()) {
                throw new Refusal("`--keytab` is given, but Hadoop's configuration does not use Kerberos");
            }
            UserGroupInformation.loginUserFromKeytab(settings.principal, settings.keytab);
        }
        user = UserGroupInformation.getCurrentUser();

        // By default the client tries for 15 minutes.
        configuration.setLong(YarnConfiguration.RESOURCEMANAGER_CONNECT_MAX_WAIT_MS, 30_000);
        configuration.setLong(YarnConfiguration.RESOURCEMANAGER_CONNECT_RETRY_INTERVAL_MS, 2_000);
        configuration.setInt("ipc.client.connect.max.retries", 0);
        yarn.init(configuration);
        yarn.start();
    }

    /** Takes the verb, and the folder of {@code yarn/run}. */
    public static void main(String[] arguments) throws IOException, InterruptedException {
        checkJava("set JAVA_HOME to a JDK of version 11").ifPresent(problem -> {
            System.err.println(problem);
            System.exit(2);
        });

        Object result;
        try {
            Client client = new Client(Settings.JSON.readValue(System.in, Settings.class), arguments[1]);
            ApplicationId id = arguments[0].equals("start") ? client.start() : client.stop();
            result = Collections.singletonMap("application", id.toString());
        } catch (Refusal | YarnException | AccessControlException | KerberosAuthException | IllegalArgumentException error) {
            result = Collections.singletonMap("refused", Refusal.describe(error));
        } catch (IOException error) {
            result = Collections.singletonMap("failed", error.getClass().getSimpleName() + ": " + Refusal.describe(error));
        }

        Settings.JSON.writeValue(new File(arguments[1], "result.json"), result);
        System.exit(0);
    }

    /**
     * Says why Hadoop does not run on this Java. The remedy ends with the oldest version that is supported.
     *
     * <p>Before 3.4.3, Hadoop finds the user with a method that Java 23 has disabled. Vendors may have fixed that earlier.
     */
    static Optional<String> checkJava(String remedy) throws IOException {
        try {
            UserGroupInformation.getCurrentUser();
            return Optional.empty();
        } catch (UnsupportedOperationException error) {
            return Optional.of(String.format("Hadoop %s does not run on Java %s (%s): %s to 22", VersionInfo.getVersion(),
                    System.getProperty("java.specification.version"), System.getProperty("java.home"), remedy));
        }
    }

    private List<ApplicationId> running() throws IOException, YarnException {
        return yarn.getApplications(Collections.singleton(TYPE), LIVE).stream()
                .filter(report -> report.getName().equals(settings.name) && report.getUser().equals(user.getShortUserName()))
                .map(ApplicationReport::getApplicationId)
                .collect(Collectors.toList());
    }

    /** The parent of the folders of all applications with this name. */
    private Path home() throws IOException {
        return new Path(FileSystem.get(configuration).getHomeDirectory(), ".slotkeeper/" + settings.name);
    }

    private ApplicationId stop() throws IOException, YarnException {
        List<ApplicationId> running = running();
        for (ApplicationId id : running) {
            yarn.killApplication(id, "slotkeeper yarn stop");
        }
        FileSystem.get(configuration).delete(home(), true);

        if (running.isEmpty()) {
            throw new Refusal(user.getShortUserName() + " runs no ApplicationMaster `" + settings.name + "`");
        }
        return running.get(0);
    }

    private ApplicationId start() throws IOException, YarnException, InterruptedException {
        if (UserGroupInformation.isSecurityEnabled() && settings.keytab == null) {
            throw new Refusal("Hadoop uses Kerberos, and a ticket would expire: give `--keytab` and `--principal`");
        }
        settings.env.forEach(Script::checkVariable);
        List<ApplicationId> running = running();
        if (!running.isEmpty()) {
            throw new Refusal("`" + settings.name + "` runs already, as " + running.get(0));
        }

        ApplicationSubmissionContext application = yarn.createApplication().getApplicationSubmissionContext();
        ApplicationId id = application.getApplicationId();
        Election election = new Election(new Program(settings.ownProgram, settings.connection), settings, id);
        election.put(Election.STATUS, id + " is being submitted");
        election.put(Election.ADDRESS, "");

        settings.folder = new Path(home(), id.toString()).toString();
        Folder folder = new Folder(configuration, user, new Path(settings.folder));
        try {
            folder.create(settings);
            submit(application, folder);
            awaitMaster(id, election);
            return id;
        } catch (IOException | YarnException | RuntimeException error) {
            undo(id, folder, election, Refusal.describe(error));
            throw error;
        }
    }

    private void submit(ApplicationSubmissionContext application, Folder folder)
            throws IOException, YarnException, InterruptedException {
        settings.workerScript = new String(readSource("worker.sh"), StandardCharsets.UTF_8);

        // YARN fetches nothing for this container, because it would use tokens that have expired before a late restart.
        Script script = new Script();
        script.writeFile("master.jar", readSource("master.jar"));
        script.writeFile(Master.SETTINGS, Settings.JSON.writeValueAsBytes(settings));
        if (settings.keytab != null) {
            script.writeFile(Master.KEYTAB, Files.readAllBytes(Paths.get(settings.keytab)));
        }
        script.append(new String(readSource("master.sh"), StandardCharsets.UTF_8));

        application.setAMContainerSpec(script.toContext(configuration, Collections.emptyMap(), folder.newTokens()));
        application.setApplicationName(settings.name);
        application.setApplicationType(TYPE);
        application.setQueue(settings.queue);
        application.setNodeLabelExpression(settings.nodeLabel);
        application.setResource(Resource.newInstance(MASTER_MEMORY_MIB, 1));
        application.setKeepContainersAcrossApplicationAttempts(true);
        application.setAttemptFailuresValidityInterval(FAILURE_WINDOW_MILLIS);
        yarn.submitApplication(application);
    }

    private byte[] readSource(String name) throws IOException {
        return Files.readAllBytes(Paths.get(sources, name));
    }

    private void awaitMaster(ApplicationId id, Election election) throws IOException, YarnException, InterruptedException {
        long began = System.nanoTime();
        String shown = "";
        while (TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - began) < settings.waitMillis) {
            ApplicationReport report = yarn.getApplicationReport(id);
            YarnApplicationState state = report.getYarnApplicationState();
            if (state == YarnApplicationState.RUNNING && !election.get(Election.ADDRESS).isEmpty()) {
                return;
            }

            // The diagnostics of a waiting application start with the time of the scheduler's last try.
            String status = (id + " is " + state + ". " + report.getDiagnostics().replaceFirst("^\\[.*?] ", "")).trim();
            if (!LIVE.contains(state)) {
                throw new Refusal(status);
            }
            checkFirstAttempt(report);
            if (!status.equals(shown)) {
                System.err.println(status);
                election.put(Election.STATUS, status);
                shown = status;
            }
            Thread.sleep(500);
        }
        throw new Refusal("the ApplicationMaster did not start within `--wait`: " + shown);
    }

    /** An attempt that fails before it registers cannot end the application, and YARN would start others for ever. */
    private void checkFirstAttempt(ApplicationReport report) throws IOException, YarnException {
        ApplicationAttemptId current = report.getCurrentApplicationAttemptId();
        if (current != null && current.getAttemptId() > 1) {
            ApplicationAttemptId first = ApplicationAttemptId.newInstance(report.getApplicationId(), 1);
            // YARN quotes the end of stderr twice, and adds a link.
            String output = yarn.getApplicationAttemptReport(first).getDiagnostics()
                    .replaceFirst("(?s).*bytes of stderr :", "").replaceFirst("(?s)For more detailed output.*", "");
            throw new Refusal("the ApplicationMaster has failed: " + output.replaceAll("\n\\s+at .*", "").trim());
        }
    }

    private void undo(ApplicationId id, Folder folder, Election election, String cause) throws InterruptedException {
        try {
            if (running().contains(id)) {
                yarn.killApplication(id);
            }
            election.put(Election.STATUS, cause);
            election.resign();
            folder.delete();
        } catch (IOException | YarnException error) {
            System.err.println("warning: `slotkeeper yarn stop` must clean up: " + Refusal.describe(error));
        }
    }
}
