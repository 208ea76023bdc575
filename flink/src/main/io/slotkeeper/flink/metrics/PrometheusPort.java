package io.slotkeeper.flink.metrics;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.resourcemanager.WorkerJob;
import java.io.IOException;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.TaskManagerOptions;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.util.NetUtils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Publishes the port that Flink's Prometheus reporter has opened, for {@code /v1/discovery/prometheus}. */
public final class PrometheusPort {
    private static final Logger LOG = LoggerFactory.getLogger(PrometheusPort.class);
    private static final String RECORD = "metrics.";
    private static final String FACTORY = "org.apache.flink.metrics.prometheus.PrometheusReporterFactory";
    /** During an upgrade the old processes still have their ports. The first one is Flink's default. */
    private static final String SPARE_PORTS = "9249-9748";
    private static final Duration INTERVAL = Duration.ofSeconds(1);
    private static final int SEARCHES_MAX = 600;

    private PrometheusPort() {}

    /** The option with the ports of the reporter, if there is one. */
    private static Optional<String> optionOf(Configuration configuration) {
        return configuration.keySet().stream()
                .filter(key -> key.matches("metrics\\.reporter\\.[^.]+\\.factory\\.class"))
                .filter(key -> configuration.getString(key, "").equals(FACTORY))
                .map(key -> key.replace(".factory.class", ".port"))
                .min(Comparator.naturalOrder());
    }

    /** Must be called before Flink starts its reporters. */
    public static void publishOnceOpen(Configuration configuration) {
        optionOf(configuration).ifPresent(option -> {
            String ports = configuration.getString(option, SPARE_PORTS) + "," + SPARE_PORTS;
            configuration.setString(option, ports);
            Threads.create("metric-port", () -> publish(configuration, ports)).start();
        });
    }

    /** Says so if one of these processes has no port, or one that a fixed list of targets would miss. */
    public static Optional<String> problem(Configuration configuration, Set<String> processes) throws ApiException {
        Optional<String> option = optionOf(configuration);
        if (option.isEmpty()) {
            return Optional.empty();
        }

        Map<String, String> addresses = published(new Inbox(configuration));
        if (!addresses.keySet().containsAll(processes)) {
            return Optional.of("a process serves no metrics for Prometheus; its log says why");
        }

        Set<Integer> given = numbers(configuration.getString(option.get(), SPARE_PORTS));
        return processes.stream().map(addresses::get)
                .filter(address -> given.stream().noneMatch(port -> address.endsWith(":" + port)))
                .findAny()
                .map(address -> "a process serves its metrics on " + address + ", because `" + option.get()
                        + "` had no free port; let Prometheus use /v1/discovery/prometheus, or double the range");
    }

    private static void publish(Configuration configuration, String ports) {
        String host = NetUtils.unresolvedHostToNormalizedString(configuration.get(TaskManagerOptions.HOST));
        Inbox inbox = new Inbox(configuration);
        for (int search = 0; search < SEARCHES_MAX && Threads.pause(INTERVAL); search++) {
            try {
                Set<Integer> listening = listeningPorts();
                Optional<Integer> open = numbers(ports).stream().filter(listening::contains).findFirst();
                if (open.isPresent()) {
                    inbox.put(RECORD + Launch.allocationId(), host + ":" + open.get());
                    removeEnded(configuration, inbox);
                    return;
                }
            } catch (IOException | RuntimeException error) {
                LOG.info("Could not publish the port for Prometheus yet: {}", error.toString());
            }
        }
    }

    private static void removeEnded(Configuration configuration, Inbox inbox) throws ApiException {
        Set<String> ended = published(inbox).keySet();
        for (String job : List.of(DeclaredJob.JOBMANAGERS, ".taskmanagers")) {
            new DeclaredJob(configuration, job).allocations().forEach(held -> ended.remove(WorkerJob.idOf(held)));
        }

        for (String id : ended) {
            inbox.delete(RECORD + id);
        }
    }

    /** The addresses by allocation id. */
    private static Map<String, String> published(Inbox inbox) throws ApiException {
        Map<String, String> addresses = new HashMap<>();
        for (JsonNode record : inbox.election.list(RECORD)) {
            addresses.put(record.path("key").asText().substring(RECORD.length()), record.path("value").asText());
        }
        return addresses;
    }

    private static Set<Integer> numbers(String ranges) {
        Set<Integer> ports = new LinkedHashSet<>();
        NetUtils.getPortRangeFromString(ranges).forEachRemaining(ports::add);
        return ports;
    }

    /** The reporter tells no one its port, so this asks Linux. */
    private static Set<Integer> listeningPorts() throws IOException {
        Set<String> sockets = new HashSet<>();
        try (DirectoryStream<Path> descriptors = Files.newDirectoryStream(Path.of("/proc/self/fd"))) {
            for (Path descriptor : descriptors) {
                try {
                    sockets.add(Files.readSymbolicLink(descriptor).toString());
                } catch (NoSuchFileException closed) {
                    continue;
                }
            }
        }

        Set<Integer> ports = new HashSet<>();
        for (Path table : List.of(Path.of("/proc/net/tcp"), Path.of("/proc/net/tcp6"))) {
            for (String line : Files.exists(table) ? Files.readAllLines(table) : List.<String>of()) {
                String[] columns = line.strip().split(" +");
                boolean isListening = columns[3].equals("0A");
                if (isListening && sockets.contains("socket:[" + columns[9] + "]")) {
                    ports.add(Integer.parseInt(columns[1].split(":")[1], 16));
                }
            }
        }
        return ports;
    }
}
