package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import tallymq.TallyException;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.v1.AdminGrpc;
import tallymq.v1.GetGroupRequest;
import tallymq.v1.GroupOptions;
import tallymq.v1.GroupTopicOptions;

/** Explains where a listener's tags differ from the filter that the broker has stored for its group. */
record StoredFilter(Listener.Options options, Broker broker) {
    private static final String CONFLICT = "FILTER_CONFLICT";

    /** Asks in the background. A client that may not describe its group gets no warning. */
    void warnIfUndeclared() {
        if (!options.tags().isEmpty()) {
            return;
        }
        var request = GetGroupRequest.newBuilder().setName(options.group()).build();
        broker.start(AdminGrpc.getGetGroupMethod(), request).thenAccept(reply -> {
            for (GroupTopicOptions stored : reply.getGroup().getTopicOptionsList()) {
                if (stored.getTopic().equals(options.topic())) {
                    warnIfSelective(stored.getOptions());
                }
            }
        });
    }

    /** Adds the remedy to a conflict, and returns any other error as it is. */
    TallyException explain(TallyException error) {
        return error.errorName().equals(CONFLICT) ? new ConflictException(options, error) : error;
    }

    private void warnIfSelective(GroupOptions filter) {
        boolean takesAllTags = filter.getTags().isEmpty() || filter.getTags().equals("*");
        if (!takesAllTags || !filter.getWhere().isEmpty()) {
            String text = "The listener of %s declares no tags, so the group's stored filter applies, and other "
                    + "messages are skipped: tags '%s', where '%s'. To get every message, declare the tags \"*\".";
            Problems.LOG.log(Level.WARNING, text.formatted(options.name(), filter.getTags(), filter.getWhere()));
        }
    }

    private static final class ConflictException extends TallyException {
        private static final long serialVersionUID = 1;
        private static final String TEXT =
                "The listener of %s declares the tags '%s', but a running consumer declares another filter. "
                        + "To change tags in a rolling update, set tallymq.fail-fast=false: the new listeners then "
                        + "wait until the old ones have stopped. Or stop the old ones first. (%s)";

        ConflictException(Listener.Options options, TallyException cause) {
            super(TEXT.formatted(options.name(), options.tags(), cause.getMessage()), cause);
        }

        @Override
        public String errorName() {
            return CONFLICT;
        }
    }
}
