package tallymq.internal.common;

import java.util.Objects;
import java.util.stream.Stream;

/** Looks through the wrappers that frameworks put around exceptions. */
public final class Causes {
    private static final int DEPTH_MAX = 32;

    private Causes() {}

    /** Returns those of an exception and its causes that have a type. */
    public static <T> Stream<T> of(Throwable error, Class<T> type) {
        return Stream.iterate(error, Objects::nonNull, Throwable::getCause)
                .limit(DEPTH_MAX)
                .filter(type::isInstance)
                .map(type::cast);
    }

    /** Returns the text of an exception and of its root cause. */
    public static String describe(Throwable error) {
        Throwable root = of(error, Throwable.class).reduce(error, (outer, inner) -> inner);
        return root.equals(error) ? error.toString() : error + " (" + root + ")";
    }
}
