package bank;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.Properties;

/** A few JDBC helpers. A real service would take its connections from a pool. */
record Database(String url) {
  /** Begins a transaction. Closing the connection without a commit rolls it back. */
  Connection begin() throws SQLException {
    var settings = new Properties();
    settings.setProperty("socketTimeout", String.valueOf(2 * Bank.CALL_TIMEOUT_S)); // The server may fall silent.
    Connection db = DriverManager.getConnection(url, settings);
    db.setAutoCommit(false);
    db.setTransactionIsolation(Connection.TRANSACTION_READ_COMMITTED);
    return db;
  }

  /** Runs one statement in a transaction of its own. */
  void updateAlone(String sql, Object... values) throws SQLException {
    try (Connection db = begin()) {
      update(db, sql, values);
      db.commit();
    }
  }

  /** Returns the number of changed rows. */
  static int update(Connection db, String sql, Object... values) throws SQLException {
    try (PreparedStatement statement = prepare(db, sql, values)) {
      return statement.executeUpdate();
    }
  }

  /** Returns the number in the first row, or 0 if there is no row. */
  static int queryInt(Connection db, String sql, Object... values) throws SQLException {
    String text = queryText(db, sql, values);
    return text == null ? 0 : Integer.parseInt(text);
  }

  /** Returns the text in the first row, or null if there is no row. */
  static String queryText(Connection db, String sql, Object... values) throws SQLException {
    try (PreparedStatement statement = prepare(db, sql, values);
        ResultSet rows = statement.executeQuery()) {
      return rows.next() ? rows.getString(1) : null;
    }
  }

  static void addToBalance(Connection db, String account, long amount) throws SQLException {
    if (update(db, "UPDATE account SET balance = balance + ? WHERE id = ?", amount, account) == 0) {
      throw new SQLException("there is no account " + account);
    }
  }

  private static PreparedStatement prepare(Connection db, String sql, Object... values) throws SQLException {
    PreparedStatement statement = db.prepareStatement(sql);
    statement.setQueryTimeout(Bank.CALL_TIMEOUT_S);
    for (int i = 0; i < values.length; i++) {
      statement.setObject(i + 1, values[i]);
    }
    return statement;
  }
}
