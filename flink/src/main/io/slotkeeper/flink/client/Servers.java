package io.slotkeeper.flink.client;

import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.Function;

/** Chooses the server for a try: the leader if it can be reached at a listed address, and otherwise any that answers. */
final class Servers {
    /** Between two searches for the same leader. */
    private static final Duration SEARCH_PAUSE = Duration.ofSeconds(10);

    private final List<String> listed;
    /** Asks a server for its node id. */
    private final Function<String, Optional<String>> probe;
    /** These have timed out and answered no probe since. Each misses one turn, so a slow one is still used. */
    private final Set<String> silent = new HashSet<>();
    private final Stopwatch sinceSearch = new Stopwatch();
    private String soughtLeader;
    private int index;

    Servers(List<String> listed, Function<String, Optional<String>> probe) {
        this.listed = listed;
        this.probe = probe;
    }

    int size() {
        return listed.size();
    }

    synchronized String current() {
        return listed.get(index);
    }

    synchronized void leave(String server) {
        if (server.equals(current())) {
            do {
                index = (index + 1) % size();
            } while (silent.remove(current()));
        }
    }

    /** Followers time out too while their leader is silent. The probe tells them from it. */
    synchronized void noteTimeout(String server) {
        if (size() > 1 && silent.add(server)) {
            probeInBackground(server, node -> {});
        }
    }

    synchronized void noteRelayedAnswer(String server, String leader) {
        if (leader.equals(soughtLeader) && !sinceSearch.exceeds(SEARCH_PAUSE)) {
            return;
        }
        soughtLeader = leader;
        sinceSearch.reset();
        listed.stream().filter(other -> !other.equals(server)).forEach(other -> probeInBackground(other, node -> {
            if (node.equals(soughtLeader)) {
                index = listed.indexOf(other);
            }
        }));
    }

    private void probeInBackground(String server, Consumer<String> onAnswer) {
        Threads.create("probe", () -> probe.apply(server).ifPresent(node -> {
            synchronized (this) {
                silent.remove(server);
                onAnswer.accept(node);
            }
        })).start();
    }
}
