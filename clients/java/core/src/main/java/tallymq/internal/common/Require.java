package tallymq.internal.common;

import java.util.regex.Pattern;

/** Validates settings. Each method throws an IllegalArgumentException that names the setting. */
public final class Require {
    private static final Pattern NAME = Pattern.compile("(?=.{1,255}$)[\\w.-]+(/[\\w.-]+)?");

    private Require() {}

    public static void that(boolean condition, String problem) {
        if (!condition) {
            throw new IllegalArgumentException("TallyMQ: " + problem);
        }
    }

    public static void name(String setting, String name) {
        that(
                NAME.matcher(name).matches(),
                setting + " must be 1 to 255 letters, digits, dots, hyphens or underscores, not '" + name + "'");
    }

    public static <T extends Comparable<T>> void between(String setting, T value, T min, T max) {
        if (value.compareTo(min) < 0 || value.compareTo(max) > 0) {
            throw new IllegalArgumentException(
                    "TallyMQ: %s must be between %s and %s, not %s".formatted(setting, min, max, value));
        }
    }
}
