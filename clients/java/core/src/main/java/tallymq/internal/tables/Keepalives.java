package tallymq.internal.tables;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Settings;

/** Has PostgreSQL end a handler's transaction if this machine is lost. A slow handler's machine still answers. */
public final class Keepalives {
    private static final String REFUSED =
            "The database refuses TCP keepalive settings, so it may keep the locks of a lost worker for hours: ";

    private static final String TIMEOUT = "tcp_user_timeout";
    private static final List<String> PROBES = List.of(
            atMost("tcp_keepalives_idle", 15), atMost("tcp_keepalives_interval", 5), atMost("tcp_keepalives_count", 3));

    private final Settings.Keepalive settings;
    private final AtomicBoolean isRefused = new AtomicBoolean();
    private volatile boolean isTimeoutRefused;

    /** The transaction has failed only for these settings, which its next run leaves out. */
    public static final class RefusedException extends SQLException {
        private static final long serialVersionUID = 1;

        RefusedException(SQLException cause) {
            super(cause.getMessage(), cause);
        }
    }

    public Keepalives(Settings.Keepalive settings) {
        this.settings = settings;
    }

    /** Returns the expressions that change the settings until the transaction ends. */
    List<String> expressions() {
        var expressions = new ArrayList<String>();
        if (settings.isOn() && !isRefused.get()) {
            expressions.addAll(PROBES);
        }
        if (!settings.tcpTimeout().isZero() && !isTimeoutRefused) {
            expressions.add(atMost(TIMEOUT, settings.tcpTimeout().toMillis()));
        }
        return expressions;
    }

    /** Returns the error to throw for a failed statement that had the expressions. */
    SQLException explain(SQLException error) {
        // The further lines may quote a row.
        String message = String.valueOf(error.getMessage()).lines().findFirst().orElse("");
        if (!message.contains("tcp_")) {
            return error;
        }
        if (message.contains(TIMEOUT)) {
            // The keepalives stay, and cover most losses.
            isTimeoutRefused = true;
            Problems.LOG.log(Level.INFO, "The listeners work without a TCP timeout: " + message);
        } else if (!isRefused.getAndSet(true)) {
            Problems.LOG.log(Level.WARNING, REFUSED + message);
        }
        return new RefusedException(error);
    }

    /** Unlike SET LOCAL, it keeps a stricter value. A 0 stands for the system's default. */
    private static String atMost(String name, long value) {
        String current = "current_setting('" + name + "')";
        return "set_config('" + name + "', CASE WHEN CAST(" + current + " AS integer) BETWEEN 1 AND " + value + " THEN "
                + current + " ELSE '" + value + "' END, true)";
    }
}
