package io.slotkeeper.flink.resourcemanager;

import java.util.List;
import org.apache.flink.runtime.instance.InstanceID;
import org.apache.flink.runtime.resourcemanager.WorkerResourceSpec;
import org.apache.flink.runtime.resourcemanager.slotmanager.ResourceDeclaration;

/** Checks that a restart keeps its TaskManagers, and that a lasting fall in the demand releases them. */
public final class DemandFloorCheck {
    private static final int POLL_MILLIS = 200;

    private DemandFloorCheck() {}

    public static void main(String[] arguments) throws InterruptedException {
        DemandFloor floor = new DemandFloor();
        expect("the first demand", 2, declare(floor, 2));
        expect("a restart", 2, declare(floor, 0));
        expect("a rise", 3, declare(floor, 3));
        expect("an idle TaskManager", 2, declare(floor, 2, new InstanceID()));

        long pollLimit = 2 * DemandFloor.DELAY.toMillis() / POLL_MILLIS;
        for (int poll = 0; poll < pollLimit && declare(floor, 1) == 2; poll++) {
            Thread.sleep(POLL_MILLIS);
        }
        expect("a lasting fall", 1, declare(floor, 1));
        expect("the next restart", 1, declare(floor, 0));
    }

    private static int declare(DemandFloor floor, int needed, InstanceID... idle) {
        return floor.raise(List.of(new ResourceDeclaration(WorkerResourceSpec.ZERO, needed, List.of(idle))))
                .get(0).getNumNeeded();
    }

    private static void expect(String event, int expected, int declared) {
        if (declared != expected) {
            throw new AssertionError(event + " declares " + declared + " TaskManagers, not " + expected);
        }
    }
}
