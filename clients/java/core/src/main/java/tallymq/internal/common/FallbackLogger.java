package tallymq.internal.common;

import java.text.MessageFormat;
import java.util.ResourceBundle;
import java.util.logging.LogManager;
import java.util.logging.Logger;
import org.jspecify.annotations.Nullable;
import org.slf4j.LoggerFactory;

/**
 * Logs through the JDK, whose lines Spring Boot passes to SLF4J. When a shutdown begins, java.util.logging drops all
 * its handlers, so from then on the lines go to SLF4J directly.
 */
record FallbackLogger(System.Logger jdks) implements System.Logger {
    /** Returns the JDK's own logger without the starter or SLF4J, or if the application has replaced its backend. */
    static System.Logger of(String name) {
        Module finder = System.LoggerFinder.getLoggerFinder().getClass().getModule();
        boolean needsFallback = "java.logging".equals(finder.getName())
                && LogManager.getLogManager().getClass() == LogManager.class
                && FallbackLogger.class.getResource("/tallymq/spring/TallyListener.class") != null
                && FallbackLogger.class.getResource("/org/slf4j/LoggerFactory.class") != null;
        return needsFallback ? new FallbackLogger(System.getLogger(name)) : System.getLogger(name);
    }

    @Override
    public String getName() {
        return jdks.getName();
    }

    @Override
    public boolean isLoggable(Level level) {
        return jdks.isLoggable(level);
    }

    @Override
    public void log(Level level, @Nullable ResourceBundle bundle, String text, @Nullable Throwable error) {
        jdks.log(level, bundle, text, error);
        fallBack(level, text, error);
    }

    @Override
    public void log(Level level, @Nullable ResourceBundle bundle, String format, Object @Nullable ... values) {
        jdks.log(level, bundle, format, values);
        fallBack(level, values == null ? format : MessageFormat.format(format, values), null);
    }

    /** It follows the JDK's call, so that a shutdown between the two cannot lose the line. */
    private void fallBack(Level level, String text, @Nullable Throwable error) {
        if (hasHandlers("") || hasHandlers(getName())) {
            return;
        }
        org.slf4j.Logger target = LoggerFactory.getLogger(getName());
        switch (level) {
            case ERROR -> target.error(text, error);
            case WARNING -> target.warn(text, error);
            case INFO -> target.info(text, error);
            default -> target.debug(text, error);
        }
    }

    private static boolean hasHandlers(String name) {
        return Logger.getLogger(name).getHandlers().length > 0;
    }
}
