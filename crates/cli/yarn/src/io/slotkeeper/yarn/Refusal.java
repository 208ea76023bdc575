package io.slotkeeper.yarn;

import java.io.IOException;

/** A failure that a repeated call would have too. */
final class Refusal extends IOException {
    private static final long serialVersionUID = 1;

    Refusal(String message) {
        super(message);
    }

    /** An error's message, without the stack trace that Hadoop's servers put into it. */
    static String describe(Throwable error) {
        return error.getMessage() == null ? error.toString() : error.getMessage().split("\n\\s+at ", 2)[0].trim();
    }
}
