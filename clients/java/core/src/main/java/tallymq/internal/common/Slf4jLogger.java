package tallymq.internal.common;

import java.text.MessageFormat;
import java.util.ResourceBundle;
import org.jspecify.annotations.Nullable;
import org.slf4j.LoggerFactory;
import org.slf4j.helpers.NOPLogger;

/** Logs through SLF4J. The JDK's logger ends in java.util.logging, which drops its handlers when a shutdown begins. */
record Slf4jLogger(org.slf4j.Logger target) implements System.Logger {
    /** Returns the JDK's logger if the application lacks the starter, SLF4J, or a provider for it. */
    static System.Logger orJdks(String name) {
        // Spring Boot passes the JDK's logs to SLF4J anyway. Other programs may have their own handlers for them.
        if (Slf4jLogger.class.getResource("/tallymq/spring/TallyListener.class") == null) {
            return System.getLogger(name);
        }
        try {
            org.slf4j.Logger target = LoggerFactory.getLogger(name);
            return target instanceof NOPLogger ? System.getLogger(name) : new Slf4jLogger(target);
        } catch (NoClassDefFoundError withoutSlf4j) {
            return System.getLogger(name);
        }
    }

    @Override
    public String getName() {
        return target.getName();
    }

    @Override
    public boolean isLoggable(Level level) {
        return switch (level) {
            case ERROR -> target.isErrorEnabled();
            case WARNING -> target.isWarnEnabled();
            case INFO -> target.isInfoEnabled();
            default -> target.isDebugEnabled();
        };
    }

    @Override
    public void log(Level level, @Nullable ResourceBundle bundle, String text, @Nullable Throwable error) {
        switch (level) {
            case ERROR -> target.error(text, error);
            case WARNING -> target.warn(text, error);
            case INFO -> target.info(text, error);
            default -> target.debug(text, error);
        }
    }

    @Override
    public void log(Level level, @Nullable ResourceBundle bundle, String format, Object @Nullable ... values) {
        log(level, bundle, values == null ? format : MessageFormat.format(format, values), (Throwable) null);
    }
}
