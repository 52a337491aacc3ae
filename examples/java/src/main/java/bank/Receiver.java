package bank;

import com.google.gson.Gson;
import java.sql.Connection;
import java.sql.SQLException;
import tallymq.v1.ReceivedMessage;

final class Receiver {
  /** Applies a transfer. The inbox commits it once, however often it is delivered. */
  static void credit(Connection db, ReceivedMessage message) throws SQLException {
    var transfer = new Gson().fromJson(message.getBody().toStringUtf8(), Bank.Transfer.class);
    Database.addToBalance(db, transfer.to(), transfer.amount());
  }
}
