package io.slotkeeper.yarn;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.util.Map;

/** The options of {@code slotkeeper yarn}, which has checked them. The client passes them on to the ApplicationMaster. */
final class Settings {
    static final ObjectMapper JSON = new ObjectMapper();

    public String name;
    public String queue;
    public String nodeLabel;
    public String principal;
    public int port;
    public long waitMillis;
    /** The key of all signatures. */
    public byte[] secret;
    /** The variables with which {@code slotkeeper} reaches the servers. */
    public Map<String, String> connection;
    /** Further variables of every worker. */
    public Map<String, String> env;

    // Paths on the client's machine.
    public String keytab;
    public String ownProgram;
    public String program;
    public String agentConfig;
    public String flinkHome;
    public String flinkPlugin;

    // The client adds these.
    public String folder;
    public String workerScript;
}
