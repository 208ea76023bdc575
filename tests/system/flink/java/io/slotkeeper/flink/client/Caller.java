package io.slotkeeper.flink.client;

import io.slotkeeper.flink.launch.Options;
import java.io.IOException;
import java.time.Duration;
import java.util.Map;
import org.apache.flink.configuration.Configuration;

/** Puts a job for each byte of its input, and prints the answer. The argument lists the servers. */
public final class Caller {
    private Caller() {}

    public static void main(String[] arguments) throws IOException {
        Api api = new Api(new Configuration().set(Options.SERVERS, arguments[0]));
        while (System.in.read() >= 0) {
            System.out.println(api.request("PUT", "/v1/jobs/job").body(Map.of()).within(Duration.ofMinutes(2)).send());
        }
    }
}
