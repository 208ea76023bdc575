package io.slotkeeper.yarn;

import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.URLDecoder;
import java.net.URLEncoder;
import java.nio.file.FileVisitOption;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.security.PrivilegedExceptionAction;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Stream;
import java.util.zip.Deflater;
import java.util.zip.ZipEntry;
import java.util.zip.ZipOutputStream;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.security.Credentials;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.yarn.api.records.ContainerId;
import org.apache.hadoop.yarn.api.records.LocalResource;
import org.apache.hadoop.yarn.api.records.LocalResourceType;
import org.apache.hadoop.yarn.api.records.LocalResourceVisibility;
import org.apache.hadoop.yarn.api.records.URL;
import org.apache.hadoop.yarn.client.util.YarnClientUtils;

/**
 * The application's folder on HDFS.
 *
 * <p>{@code files} has what YARN ships to the workers. The empty folders {@code workers/KEY/CONTAINER@LOG} tell the next
 * attempt which worker runs in which container, and where its log is. The date of the empty folder {@code nodes} is no
 * later than the start of any decommission that is under way.
 */
final class Folder {
    private static final String PROGRAM = "slotkeeper";
    private static final String FLINK = "flink.zip";

    private final Configuration configuration;
    private final UserGroupInformation user;
    private final Path top;
    private final Path files;
    private final Path workers;
    private final Path nodes;

    Folder(Configuration configuration, UserGroupInformation user, Path top) {
        this.configuration = configuration;
        this.user = user;
        this.top = top;
        files = new Path(top, "files");
        workers = new Path(top, "workers");
        nodes = new Path(top, "nodes");
    }

    /** One use of the file system. */
    private interface Operation<T> {
        T apply(FileSystem system) throws IOException;
    }

    private <T> T call(Operation<T> operation) throws IOException, InterruptedException {
        user.checkTGTAndReloginFromKeytab();
        return user.doAs((PrivilegedExceptionAction<T>) () -> operation.apply(top.getFileSystem(configuration)));
    }

    void create(Settings settings) throws IOException, InterruptedException {
        call(system -> FileSystem.mkdirs(system, top, new FsPermission("700")));
        call(system -> system.mkdirs(workers) && system.mkdirs(nodes));

        upload(settings.program, PROGRAM);
        if (settings.agentConfig != null) {
            upload(settings.agentConfig, "agent.toml");
        }
        if (settings.flinkHome != null) {
            uploadFlink(settings);
        }
    }

    private void upload(String source, String name) throws IOException, InterruptedException {
        try (OutputStream target = call(system -> system.create(new Path(files, name)))) {
            Files.copy(Paths.get(source), target);
        }
    }

    private void uploadFlink(Settings settings) throws IOException, InterruptedException {
        java.nio.file.Path home = Paths.get(settings.flinkHome);
        Map<String, java.nio.file.Path> entries = new TreeMap<>();
        for (String part : new String[] {"bin", "conf", "lib", "opt", "plugins", "usrlib"}) {
            if (Files.exists(home.resolve(part))) {
                try (Stream<java.nio.file.Path> found = Files.walk(home.resolve(part), FileVisitOption.FOLLOW_LINKS)) {
                    found.filter(file -> !Files.isDirectory(file))
                            .forEach(file -> entries.put(home.relativize(file).toString(), file));
                }
            }
        }
        entries.put("lib/slotkeeper-flink.jar", Paths.get(settings.flinkPlugin));

        try (ZipOutputStream zip = new ZipOutputStream(call(system -> system.create(new Path(files, FLINK))))) {
            // Jars are compressed already.
            zip.setLevel(Deflater.NO_COMPRESSION);
            for (Map.Entry<String, java.nio.file.Path> entry : entries.entrySet()) {
                zip.putNextEntry(new ZipEntry(entry.getKey()));
                Files.copy(entry.getValue(), zip);
            }
        }
    }

    void delete() throws IOException, InterruptedException {
        call(system -> system.delete(top, true));
    }

    /** Copies the program into the working directory, and returns its path. */
    String downloadProgram() throws IOException, InterruptedException {
        File target = new File(PROGRAM).getAbsoluteFile();
        try (InputStream source = call(system -> system.open(new Path(files, PROGRAM)))) {
            Files.copy(source, target.toPath());
        }
        if (!target.setExecutable(true)) {
            throw new IOException(target + " cannot be made executable");
        }
        return target.getPath();
    }

    Map<String, LocalResource> shippedFiles() throws IOException, InterruptedException {
        Map<String, LocalResource> shipped = new HashMap<>();
        for (FileStatus file : call(system -> system.listStatus(files))) {
            String name = file.getPath().getName();
            LocalResourceType type = name.equals(FLINK) ? LocalResourceType.ARCHIVE : LocalResourceType.FILE;
            shipped.put(name, LocalResource.newInstance(URL.fromPath(file.getPath()), type,
                    LocalResourceVisibility.APPLICATION, file.getLen(), file.getModificationTime()));
        }
        return shipped;
    }

    /** New delegation tokens, with which a NodeManager fetches files and stores logs. */
    Credentials newTokens() throws IOException, InterruptedException {
        Credentials credentials = new Credentials();
        if (UserGroupInformation.isSecurityEnabled()) {
            call(system -> system.addDelegationTokens(YarnClientUtils.getRmPrincipal(configuration), credentials));
        }
        return credentials;
    }

    void recordWorker(String key) throws IOException, InterruptedException {
        call(system -> system.mkdirs(new Path(workers, key)));
    }

    void recordContainer(Worker worker) throws IOException, InterruptedException {
        String name = worker.container + "@" + URLEncoder.encode(worker.logAddress, "UTF-8");
        call(system -> system.mkdirs(new Path(workers, worker.key + "/" + name)));
    }

    void forgetWorker(String key) throws IOException, InterruptedException {
        call(system -> system.delete(new Path(workers, key), true));
    }

    List<Worker> recordedWorkers() throws IOException, InterruptedException {
        List<Worker> recorded = new ArrayList<>();
        for (FileStatus entry : call(system -> system.listStatus(workers))) {
            Worker worker = new Worker(entry.getPath().getName(), null, null);
            for (FileStatus inside : call(system -> system.listStatus(entry.getPath()))) {
                String[] parts = inside.getPath().getName().split("@");
                worker.container = ContainerId.fromString(parts[0]);
                worker.logAddress = URLDecoder.decode(parts[1], "UTF-8");
            }
            recorded.add(worker);
        }
        return recorded;
    }

    void recordEarliestDecommission(long wallMillis) throws IOException, InterruptedException {
        call(system -> {
            system.setTimes(nodes, wallMillis, -1);
            return null;
        });
    }

    long recordedEarliestDecommission() throws IOException, InterruptedException {
        return call(system -> system.getFileStatus(nodes)).getModificationTime();
    }
}
