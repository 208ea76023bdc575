package io.slotkeeper.flink;

/** A request cannot be carried out, and the running job goes on. The message is for the user. */
final class Refusal extends Exception {
    private static final long serialVersionUID = 1L;

    Refusal(String message) {
        super(message);
    }
}
