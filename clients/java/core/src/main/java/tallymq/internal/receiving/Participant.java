package tallymq.internal.receiving;

import java.util.List;
import java.util.Objects;
import java.util.Optional;
import tallymq.RejectException;
import tallymq.SagaCommand.Phase;
import tallymq.TallyClient;
import tallymq.TallyException;
import tallymq.internal.common.Encoded;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Publisher;
import tallymq.internal.common.Transaction;
import tallymq.internal.receiving.SagaProtocol.Command;
import tallymq.internal.tables.Barriers;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.OwnRows;
import tallymq.internal.tables.Sql;

/** Answers a saga's commands. The barrier, the handler's effect, the inbox row and the reply commit together. */
record Participant(Listener.Options options, Database database, Publisher publisher, TallyClient.JsonWriter json) {
    private static final String NOT_CALLED = "The handler of %s was not called for a saga's command, because ";
    private static final String NO_PARTICIPANT = NOT_CALLED
            + "it is no participant, and the saga could repeat its work. "
            + "Set sagaParticipant on its listener or subscription.";
    private static final String OTHER_GROUP = NOT_CALLED
            + "the step's participant is the group %s. If this handler is to run the step, correct one of the groups. "
            + "If it only observes the commands, let it listen without a transaction.";
    private static final String NO_BARRIER =
            "barrier missing: the action was done, but tallymq_barrier has no row with step_id %s. "
                    + "If the step has moved, copy the rows of consumer_group %s from its old database. "
                    + "After a restore, repair the action's topic. Then retry the saga, or redrive this command";

    /** Runs in place of the handler, in its transaction. */
    interface Around {
        void run(Transaction transaction, BlockedMessages.Try current, TallyClient.PlainHandler handler)
                throws Exception;
    }

    /** Returns an error if the message is a command that the handler would apply without a barrier and a reply. */
    Optional<TallyException> refusalOf(Received message) {
        String addressee = SagaProtocol.addressee(message);
        if (addressee == null) {
            return Optional.empty();
        }
        if (!addressee.equals(options.group())) {
            return Optional.of(new TallyException(OTHER_GROUP.formatted(options.name(), addressee)));
        }
        return options.isSagaParticipant()
                ? Optional.empty()
                : Optional.of(new TallyException(NO_PARTICIPANT.formatted(options.name())));
    }

    /** Precedes a call's transaction. Any message but a command goes straight to the handler. */
    Around prepare(Call call) {
        if (!SagaProtocol.isCommand(call.message, options.group())) {
            return (transaction, current, handler) -> handler.handle(call.message);
        }
        Command command = SagaProtocol.parse(call.message);
        // On MySQL a plain read would take the handler's snapshot, and a locking read would lock the gap into which
        // new steps are inserted. So the handler relies on this early read, and the exact check follows it.
        String earlyWatermark =
                database.isPostgres() ? "" : database.read(sql -> barriers(sql).watermark());
        return (transaction, current, handler) -> {
            Barriers.Row row = move(database.in(transaction), current, command, earlyWatermark, call, handler);
            Encoded reply = SagaProtocol.reply(call.message, command, row.state(), row.detail());
            transaction.publishing(() -> publisher.publish(transaction, List.of(reply)));
        };
    }

    /** Moves the step's barrier, calls the handler if that is due, and returns what to reply. */
    private Barriers.Row move(
            Sql sql,
            BlockedMessages.Try current,
            Command command,
            String earlyWatermark,
            Call call,
            TallyClient.PlainHandler handler)
            throws Exception {
        String state = call.declineReason != null ? "declined" : stateAfter(command.phase());
        boolean isAction = command.phase() == Phase.ACTION;
        Barriers barriers = barriers(sql);
        boolean isNew;
        // A later phase may follow an action whose worker is lost, although its own message is new.
        try (OwnRows own = database.ownRows(sql, current.wait, current.isWary || !isAction)) {
            isNew = !command.needsBarrier() && barriers.insert(own, command.step(), state);
            if (isNew) {
                requireUnpruned(command, database.isPostgres() ? barriers.watermark() : earlyWatermark);
            } else if (isAction || !barriers.leaveDone(own, command.step(), state)) {
                Optional<Barriers.Row> found = barriers.read(own, command.step());
                if (found.isEmpty()) {
                    requireUnpruned(command, barriers.watermark());
                    throw new RejectException(NO_BARRIER.formatted(command.step(), options.group()));
                }
                return found.get();
            }
        }
        boolean hasOvertakenAction = isNew && !isAction;
        String detail = SagaCall.NO_RESULT;
        if (call.declineReason != null) {
            detail = SagaProtocol.reasonToJson(call.declineReason);
        } else if (!hasOvertakenAction) {
            var saga = new SagaCall(command.id(), command.name(), command.phase(), command.results(), json);
            handler.handle(new Received(call.message.raw(), saga));
            detail = Objects.requireNonNull(saga.result().get());
        }
        if (!detail.equals(SagaCall.NO_RESULT)) {
            barriers.setDetail(command.step(), detail);
        }
        if (isNew && !database.isPostgres()) {
            requireUnpruned(command, barriers.watermark());
        }
        return new Barriers.Row(state, detail);
    }

    private Barriers barriers(Sql sql) {
        return new Barriers(sql, options.group(), options.topic());
    }

    private static String stateAfter(Phase phase) {
        return switch (phase) {
            case ACTION -> "done";
            case COMPENSATION -> "compensated";
            case CONFIRMATION -> "confirmed";
        };
    }

    private static void requireUnpruned(Command command, String watermark) {
        if (command.step().compareTo(watermark) < 0) {
            throw new RejectException("barrier pruned: it is unknown whether the step " + command.step() + " has run");
        }
    }
}
