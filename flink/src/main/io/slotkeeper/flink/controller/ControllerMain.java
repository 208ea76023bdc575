package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.Main;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.ha.Campaign;
import io.slotkeeper.flink.ha.Leadership;
import io.slotkeeper.flink.launch.Launch;
import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.flink.runtime.leaderelection.LeaderElectionDriver;
import org.apache.flink.runtime.leaderelection.LeaderInformation;
import org.apache.flink.runtime.leaderelection.LeaderInformationRegister;

/** The process that looks after one application of {@code flink apply}. It runs a {@link Controller} in each term. */
public final class ControllerMain implements LeaderElectionDriver.Listener {
    private static final Duration LEASE = Duration.ofSeconds(15);

    private ControllerMain() {}

    public static void run(Launch launch) throws Exception {
        BlockingQueue<Leadership> won = new LinkedBlockingQueue<>();
        Election election = new Election(launch.configuration, DeclaredJob.CONTROLLER);
        Campaign campaign =
                Campaign.start(election, LEASE, Duration.ZERO, new ControllerMain(), new Campaign.Gate() {}, won::add);
        Runtime.getRuntime().addShutdownHook(new Thread(campaign::close));
        while (true) {
            new Controller(launch, won.take()).run();
        }
    }

    @Override
    public void onGrantLeadership(UUID session) {}

    @Override
    public void onRevokeLeadership() {}

    @Override
    public void onLeaderInformationChange(String component, LeaderInformation information) {}

    @Override
    public void onLeaderInformationChange(LeaderInformationRegister register) {}

    @Override
    public void onError(Throwable error) {
        Main.exitWith(error);
    }
}
