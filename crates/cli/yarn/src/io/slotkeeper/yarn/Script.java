package io.slotkeeper.yarn;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.Collections;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.io.DataOutputBuffer;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.security.Credentials;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.yarn.api.records.ContainerLaunchContext;
import org.apache.hadoop.yarn.api.records.LocalResource;
import org.apache.hadoop.yarn.conf.YarnConfiguration;

/**
 * The shell script of a container.
 *
 * <p>YARN expands a container's command and variables, and copies them to its logs. It does neither with credentials.
 * So the script is a line in the credentials, and the command only extracts it.
 */
final class Script {
    private static final String MARK = "slotkeeper-script";
    private static final String COMMAND = "exec ><LOG_DIR>/stdout 2><LOG_DIR>/stderr; umask 077; "
            + "LC_ALL=C sed -n 's/^" + MARK + " //p' '{{HADOOP_TOKEN_FILE_LOCATION}}' | base64 -d >script "
            + "&& exec bash script";

    private final StringBuilder text = new StringBuilder("set -e\nrm script\n");

    Script() throws IOException {
        if (!UserGroupInformation.isSecurityEnabled()) {
            // Without Kerberos, a container runs as the NodeManager's Unix user.
            export("HADOOP_USER_NAME", UserGroupInformation.getCurrentUser().getShortUserName());
        }
    }

    static void checkVariable(String name, String value) {
        if (!name.matches("[A-Za-z_][A-Za-z0-9_]*") || value.indexOf('\0') >= 0) {
            throw new IllegalArgumentException("the variable `" + name + "` has an invalid name, or a NUL in its value");
        }
    }

    void export(String name, String value) {
        checkVariable(name, value);
        append("export " + name + "='" + value.replace("'", "'\\''") + "'");
    }

    void writeFile(String name, byte[] content) {
        append("echo " + Base64.getEncoder().encodeToString(content) + " | base64 -d >" + name);
    }

    void append(String lines) {
        text.append(lines).append('\n');
    }

    ContainerLaunchContext toContext(Configuration configuration, Map<String, LocalResource> files, Credentials credentials)
            throws IOException {
        String line = Base64.getEncoder().encodeToString(text.toString().getBytes(StandardCharsets.UTF_8));
        credentials.addSecretKey(new Text(MARK), ("\n" + MARK + " " + line + "\n").getBytes(StandardCharsets.UTF_8));
        DataOutputBuffer bytes = new DataOutputBuffer();
        credentials.writeTokenStorageToStream(bytes);

        String[] classPath = configuration.getTrimmedStrings(
                YarnConfiguration.YARN_APPLICATION_CLASSPATH, YarnConfiguration.DEFAULT_YARN_APPLICATION_CLASSPATH);
        Map<String, String> env = Collections.singletonMap("HADOOP_CLASSPATH", String.join(":", classPath));
        ByteBuffer tokens = ByteBuffer.wrap(bytes.getData(), 0, bytes.getLength());
        return ContainerLaunchContext.newInstance(files, env, Collections.singletonList(COMMAND), null, tokens, null);
    }
}
