package io.slotkeeper.flink.launch;

import java.io.IOException;
import java.io.InputStream;
import java.lang.invoke.MethodHandles;
import java.util.List;

/**
 * Lets Flink run under a user id that has no entry in {@code /etc/passwd}, as those of the agent's {@code work_users}.
 *
 * <p>Hadoop logs in through Java's {@code UnixLoginModule}, which fails without the entry. Flink's plug-ins and a job's
 * jar can each have their own Hadoop, so only a replacement inside the JDK reaches all of them.
 */
public final class UnixAccount {
    private static final String PROPERTY = "slotkeeper.lacks-unix-account";
    private static final String PACKAGE = "com.sun.security.auth.module";
    private static final String MODULE = "jdk.security.auth";

    private UnixAccount() {}

    /** The options of a JVM that runs as the same user as this one. */
    public static List<String> jvmOptions(Variables variables) {
        // Java gives this name to a user whom the system does not know.
        if (!System.getProperty("user.name").equals("?")) {
            return List.of();
        }
        return List.of("-D" + PROPERTY + "=true", "--add-opens=" + MODULE + "/" + PACKAGE + "=ALL-UNNAMED",
                "-Duser.name=" + variables.get("USER"), "-Duser.home=" + variables.get("HOME"));
    }

    /** Defines the plug-in's {@code UnixSystem} in the JDK's package. Must be called before any login. */
    public static void standInIfMissing() throws IOException, ReflectiveOperationException {
        if (!Boolean.getBoolean(PROPERTY) || ModuleLayer.boot().findModule(MODULE).isEmpty()) {
            return;
        }

        Class<?> neighbour = Class.forName(PACKAGE + ".NTSystem", false, ClassLoader.getPlatformClassLoader());
        try (InputStream in = UnixAccount.class.getResourceAsStream("UnixSystem.bytes")) {
            MethodHandles.privateLookupIn(neighbour, MethodHandles.lookup()).defineClass(in.readAllBytes());
        }
    }
}
