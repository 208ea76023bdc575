package io.slotkeeper.flink.launch;

import java.io.File;
import java.io.IOException;
import java.net.URISyntaxException;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.flink.api.common.JobID;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Loads, while a process stands by, the classes that Flink would otherwise load while the job is down. */
public final class Preload {
    private static final Logger LOG = LoggerFactory.getLogger(Preload.class);

    // The packages of which `-Xlog:class+load` shows the most during a takeover.
    public static final String JOBMANAGER = "runtime/(checkpoint|deployment|dispatcher(/cleanup)?|executiongraph(/failover)?"
            + "|jobgraph(/tasks)?|jobmaster(/slotpool|/factories)?|operators/coordination|resourcemanager(/slotmanager)?"
            + "|scheduler(/adapter|/strategy)?|shuffle|source/coordinator|state(/filesystem)?)"
            + "|streaming/(api/(datastream|graph|operators|transformations)|runtime/translators)"
            + "|api/(common(/typeinfo|/typeutils/base)?|java/typeutils)";
    public static final String TASKMANAGER =
            "runtime/(checkpoint/channel|metrics/groups|state(/heap)?|taskexecutor|taskmanager"
            + "|io/network/(api(/writer)?|buffer|metrics|partition(/consumer)?))"
            + "|streaming/(api/operators(/source)?|runtime/(io(/checkpointing)?|operators/sink|tasks(/mailbox)?))"
            + "|api/(common(/eventtime|/functions|/state|/typeutils(/base)?)?|connector/(sink2|source))";

    private Preload() {}

    /** Runs no static initializer. */
    public static void packages(String pattern) {
        Pattern wanted = Pattern.compile("(org/apache/flink/(" + pattern + ")/[^/]+)\\.class");
        try (JarFile jar = new JarFile(new File(JobID.class.getProtectionDomain().getCodeSource().getLocation().toURI()))) {
            jar.stream().map(JarEntry::getName).map(wanted::matcher).filter(Matcher::matches)
                    .forEach(found -> load(found.group(1).replace('/', '.')));
        } catch (IOException | URISyntaxException error) {
            LOG.debug("Could not read Flink's jar.", error);
        }
    }

    private static void load(String name) {
        try {
            // Reflection also makes the JVM verify the class.
            Class.forName(name, false, JobID.class.getClassLoader()).getDeclaredConstructors();
        } catch (ClassNotFoundException | LinkageError error) {
            LOG.debug("Could not load {}.", name, error);
        }
    }
}
