package io.slotkeeper.flink;

import java.io.IOException;
import java.util.List;

/** A call that Slotkeeper refused, or that no server answered in time. */
public final class ApiException extends IOException {
    /** The code of a call that got no final answer. All other codes are the API's. */
    public static final String UNAVAILABLE = "unavailable";

    private static final long serialVersionUID = 1L;

    private final String code;
    private final boolean mayHaveApplied;

    public ApiException(String code, String message, boolean mayHaveApplied) {
        super(message + " (" + code + ")");
        this.code = code;
        this.mayHaveApplied = mayHaveApplied;
    }

    public boolean is(String... codes) {
        return List.of(codes).contains(code);
    }

    /** Whether one of the tries ended without a refusal, so that a write may have taken effect. */
    public boolean mayHaveApplied() {
        return mayHaveApplied;
    }
}
