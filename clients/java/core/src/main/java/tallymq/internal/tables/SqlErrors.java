package tallymq.internal.tables;

import java.sql.SQLException;
import java.util.Optional;
import tallymq.TallyException;
import tallymq.internal.common.Causes;

/** Classifies errors by PostgreSQL's SQLSTATE or MySQL's error number, through any wrappers. */
public final class SqlErrors {
    static final String READ_ONLY_STATE = "25006";

    private SqlErrors() {}

    /** Returns whether a concurrent transaction made this one fail, so that running it again may succeed. */
    public static boolean isConflict(Throwable error) {
        return has(error, "40001|40P01|1020|1213");
    }

    /** Returns the driver's own report of a conflict, which is what an application's retry loop looks for. */
    public static Optional<SQLException> conflictIn(Throwable error) {
        return Causes.of(error, SQLException.class)
                .filter(SqlErrors::isConflict)
                .findFirst();
    }

    /** The SQLSTATE would not do: MySQL's driver gives 40001 to a lock timeout too, which undoes one statement. */
    public static boolean isRollbackByMySql(Throwable error) {
        return has(error, "1020|1213");
    }

    public static boolean isLocked(Throwable error) {
        return isConflict(error) || has(error, "55P03|1205");
    }

    /** Returns whether a statement has reached a limit of its time, or of its wait for a lock. */
    static boolean isTimeout(Throwable error) {
        return has(error, "55P03|57014|1205|1969|3572");
    }

    public static boolean isLostConnection(Throwable error) {
        return has(error, "08...|57P0.|1053|1927");
    }

    /** Returns whether a write was refused, because the server or only the transaction is read-only. */
    public static boolean isReadOnly(Throwable error) {
        return has(error, READ_ONLY_STATE + "|1290|1792|1836");
    }

    static boolean isUnsupported(Throwable error) {
        return has(error, "0A000");
    }

    public static boolean isDuplicateKey(Throwable error) {
        return has(error, "23505|1062");
    }

    /** Returns whether an earlier error has aborted a transaction on PostgreSQL. */
    static boolean isAborted(Throwable error) {
        return has(error, "25P02");
    }

    static boolean isMissingSavepoint(Throwable error) {
        return has(error, "3B001|25P01|1305");
    }

    static boolean isMissingTable(Throwable error) {
        return has(error, "42P01|1146");
    }

    /** Returns whether PostgreSQL has not found the key that ON CONFLICT names. */
    public static boolean isMissingKey(Throwable error) {
        return has(error, "42P10");
    }

    static boolean isForbidden(Throwable error) {
        return has(error, "42501|1142|1143");
    }

    /** Returns an exception that adds the remedy, if there is one. */
    public static TallyException explain(SQLException error) {
        String text = "TallyMQ cannot use the database: ";
        if (isMissingTable(error)) {
            text = "A table of TallyMQ is missing. Run `tallymq migrate`, or set tallymq.create-tables: ";
        } else if (isMissingKey(error)) {
            text = "A table of TallyMQ lacks its primary key, as after partitioning by time. "
                    + "Restore that key, and partition the table only by its columns: ";
        } else if (isForbidden(error)) {
            text = "TallyMQ needs SELECT, INSERT, UPDATE and DELETE on its tables: ";
        } else if (String.valueOf(error.getMessage()).startsWith("sql injection violation")) {
            text = "Druid's wall filter has refused a statement of TallyMQ, which needs savepoints. Set "
                    + "spring.datasource.druid.filter.wall.enabled and, under filter.wall.config, "
                    + "none-base-statement-allow to true. On PostgreSQL, create the tables with `tallymq migrate`: ";
        }
        return new TallyException(text + Causes.describe(error), error);
    }

    private static boolean has(Throwable error, String codes) {
        return Causes.of(error, SQLException.class)
                .map(each -> each.getErrorCode() >= 1000 ? each.getErrorCode() : each.getSQLState())
                .anyMatch(code -> String.valueOf(code).matches(codes));
    }
}
