package io.slotkeeper.flink.storage;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.launch.PrivateFiles;
import io.slotkeeper.flink.sql.SqlStatement;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.time.Duration;
import java.util.LinkedHashSet;
import java.util.Set;
import org.apache.commons.compress.archivers.ArchiveEntry;
import org.apache.commons.compress.archivers.tar.TarArchiveInputStream;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.util.FileUtils;
import org.apache.flink.util.StringUtils;

/** The controller's copy of a version's private files and scripts, laid out as for a process of that version. */
public final class VersionFolder {
    /** The running version, the next, and the last stable one. */
    private static final int KEPT_MAX = 3;
    private static final Duration CHUNK_TIME_LIMIT = Duration.ofSeconds(30);
    /** The most recently used comes last. */
    private static final Set<String> KEPT = new LinkedHashSet<>();

    private VersionFolder() {}

    /** Fetches the folder from the store, unless it is here. Null gives an empty one. */
    public static synchronized Path of(Configuration configuration, String dirId) throws IOException {
        if (dirId == null) {
            return Files.createDirectories(pathOf("none"));
        }
        if (!dirId.matches("\\p{XDigit}{64}")) {
            throw new IOException("`" + dirId + "` names no folder of the store");
        }

        if (!KEPT.remove(dirId)) {
            try {
                unpack(new Chunks(configuration, dirId), pathOf(dirId));
            } catch (ApiException error) {
                // The controller takes an ApiException for the loss of the servers.
                throw new IOException("the version's files cannot be fetched: " + error.getMessage());
            }
        }

        KEPT.add(dirId);
        if (KEPT.size() > KEPT_MAX) {
            String oldest = KEPT.iterator().next();
            KEPT.remove(oldest);
            FileUtils.deleteDirectory(pathOf(oldest).toFile());
        }
        return pathOf(dirId);
    }

    private static Path pathOf(String dirId) {
        return Launch.scratchDirectory().resolve("versions").resolve(dirId);
    }

    /** The private files come first in the archive, and then the programs by their size. */
    private static void unpack(InputStream stream, Path folder) throws IOException {
        Files.createDirectories(folder);
        try (TarArchiveInputStream archive = new TarArchiveInputStream(stream, "UTF-8")) {
            for (ArchiveEntry entry = archive.getNextEntry(); entry != null; entry = archive.getNextEntry()) {
                Path target = folder.resolve(entry.getName()).normalize();
                boolean isPrivate = target.startsWith(folder.resolve(PrivateFiles.FOLDER));
                if (!target.startsWith(folder) || !isPrivate && entry.getSize() > SqlStatement.FILE_BYTES_MAX) {
                    return;
                }

                if (entry.isDirectory()) {
                    Files.createDirectories(target);
                } else {
                    Files.copy(archive, target, StandardCopyOption.REPLACE_EXISTING);
                }
            }
        }
    }

    /** A folder's stream, fetched one chunk at a time. */
    private static final class Chunks extends InputStream {
        private final Api api;
        private final String path;
        private byte[] chunk = {};
        private int position;
        private int index;
        private boolean isLast;

        private Chunks(Configuration configuration, String dirId) {
            api = new Api(configuration);
            path = "/v1/jobs/" + Options.qualifiedName(configuration) + DeclaredJob.CONTROLLER + "/dirs/" + dirId;
        }

        @Override
        public int read() throws IOException {
            while (position == chunk.length && !isLast) {
                JsonNode answer =
                        api.request("GET", path + "?chunk=" + index).waiting(CHUNK_TIME_LIMIT).within(Duration.ZERO).send();
                chunk = StringUtils.hexStringToByte(answer.path("content").asText());
                isLast = answer.path("is_last").asBoolean(true);
                position = 0;
                index++;
            }
            return position < chunk.length ? chunk[position++] & 0xff : -1;
        }
    }
}
