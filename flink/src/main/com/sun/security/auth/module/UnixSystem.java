package com.sun.security.auth.module;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.stream.Stream;

/** Has the public methods of the JDK's class, and needs no entry in {@code /etc/passwd}. See {@code UnixAccount}. */
public final class UnixSystem {
    public String getUsername() {
        return System.getProperty("user.name");
    }

    public long getUid() {
        return ids("Uid:")[0];
    }

    public long getGid() {
        return ids("Gid:")[0];
    }

    public long[] getGroups() {
        return ids("Groups:");
    }

    private static long[] ids(String title) {
        try (Stream<String> lines = Files.lines(Path.of("/proc/self/status"))) {
            return lines.filter(line -> line.startsWith(title))
                    .flatMap(line -> Stream.of(line.split("\\s+")).skip(1))
                    .mapToLong(Long::parseLong)
                    .toArray();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
