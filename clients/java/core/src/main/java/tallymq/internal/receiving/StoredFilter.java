package tallymq.internal.receiving;

import tallymq.TallyException;
import tallymq.internal.common.Listener;

/** Explains a conflict between a listener's tags and the filter that the broker has stored for its group. */
record StoredFilter(Listener.Options options) {
    private static final String CONFLICT = "FILTER_CONFLICT";

    /** Adds the remedy to a conflict, and returns any other error as it is. */
    TallyException explain(TallyException error) {
        return error.errorName().equals(CONFLICT) ? new ConflictException(options, error) : error;
    }

    private static final class ConflictException extends TallyException {
        private static final long serialVersionUID = 1;
        private static final String TEXT =
                "The listener of %s declares the tags '%s', but its group has another filter. "
                        + "If an operator has set that filter, declare the same tags or none. "
                        + "If a running consumer declares it, stop that consumer first, or for a rolling update "
                        + "set tallymq.fail-fast=false: the new listeners then wait until the old ones have stopped. "
                        + "(%s)";

        ConflictException(Listener.Options options, TallyException cause) {
            super(TEXT.formatted(options.name(), options.tags(), cause.getMessage()), cause);
        }

        @Override
        public String errorName() {
            return CONFLICT;
        }
    }
}
