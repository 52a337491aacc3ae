package tallymq.internal.receiving;

import com.google.common.base.Strings;
import java.lang.System.Logger.Level;
import java.util.function.Function;
import tallymq.DeclineException;
import tallymq.RejectException;
import tallymq.SagaCommand.Phase;
import tallymq.TallyException;
import tallymq.internal.common.Causes;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Publisher;
import tallymq.internal.receiving.SagaProtocol.Command;

/**
 * Tells a saga that its command was declined, or becomes a dead letter. A second transaction records that, so no write,
 * entity or publish of the handler survives. It passes the interceptors again, because they may choose the database.
 */
final class SagaFailures {
    private final Listener.Options options;
    private final Publisher publisher;

    SagaFailures(Listener.Options options, Publisher publisher) {
        this.options = options;
        this.publisher = publisher;
    }

    /** Makes an attempt. A decline that is recorded counts as a success. */
    Outcome run(Call call, Function<Call, Outcome> attempt) {
        Received message = call.message;
        if (!options.isSagaParticipant() || !SagaProtocol.isCommand(message, options.group())) {
            return attempt.apply(call);
        }
        try {
            return runCommand(call, SagaProtocol.parse(message), attempt);
        } catch (RejectException malformed) {
            return new Outcome.Failed(malformed);
        }
    }

    private Outcome runCommand(Call call, Command command, Function<Call, Outcome> attempt) {
        // Only an action can be declined. The other phases must stay able to run.
        boolean isAction = command.phase() == Phase.ACTION;
        Outcome outcome = attempt.apply(call);
        if (isAction && outcome instanceof Outcome.Failed(DeclineException declined)) {
            outcome = attempt.apply(call.declining(reasonOf(declined)));
        }
        if (!(outcome instanceof Outcome.Failed last) || !Outcome.makesDeadLetter(call.message, last.error())) {
            return outcome;
        }
        String reason = reasonOf(last.error());
        // A decline tells the saga that nothing has committed.
        boolean mayDecline = isAction && !(last.error() instanceof TransactionEndedException);
        Outcome recording = mayDecline ? attempt.apply(call.declining(reason)) : outcome;
        if (recording instanceof Outcome.Failed unrecorded) {
            if (unrecorded.error() instanceof StaleDeliveryException) {
                return recording; // The later delivery answers.
            }
            reportFailure(call.message, command, reason);
        }
        return recording instanceof Outcome.Outage ? recording : outcome;
    }

    private void reportFailure(Received message, Command command, String reason) {
        try {
            publisher.send(SagaProtocol.reply(message, command, "failed", SagaProtocol.reasonToJson(reason)));
        } catch (TallyException error) {
            Problems.LOG.log(Level.WARNING, "The saga cannot be told of the failure of " + message, error);
        }
    }

    private static String reasonOf(Throwable error) {
        if (!(error instanceof RejectException)) {
            return Causes.describe(error);
        }
        String reason = Strings.nullToEmpty(error.getMessage());
        if (!reason.isEmpty()) {
            return reason;
        }
        return error instanceof DeclineException ? "declined" : "rejected";
    }
}
