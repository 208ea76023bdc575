package io.slotkeeper.flink;

/** A request cannot be carried out, and the running job goes on. The message is for the user. */
public final class Refusal extends Exception {
    private static final long serialVersionUID = 1L;

    public Refusal(String message) {
        super(message);
    }
}
