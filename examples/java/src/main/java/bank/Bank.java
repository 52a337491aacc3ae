package bank;

import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.ManagedChannel;
import java.sql.SQLException;
import tallymq.v1.BrokerGrpc;

/** A bank on PostgreSQL that sends and receives transfers through TallyMQ. See docs/guides/other-languages.md. */
public final class Bank {
  static final String TOPIC = "transfers";
  static final String PRODUCER_GROUP = "bank-a";
  static final String CONSUMER_GROUP = "bank-b";
  static final int CALL_TIMEOUT_S = 30;

  record Transfer(String to, long amount) {}

  private interface Step {
    void run() throws Exception;
  }

  public static void main(String[] args) throws SQLException, InterruptedException {
    ManagedChannel channel = Nodes.connect(System.getenv().getOrDefault("TALLYMQ_SERVER", "127.0.0.1:7070"));
    var broker = BrokerGrpc.newBlockingStub(channel);
    var database = new Database(System.getenv("JDBC_URL"));
    var sender = new Sender(broker, database);
    try {
      if (args.length == 4 && args[0].equals("send") && args[3].matches("[1-9]\\d{0,14}")) {
        sender.send(args[1], new Transfer(args[2], Long.parseLong(args[3])));
      } else if (args.length == 1 && args[0].equals("check")) {
        forever(new Checker(channel, database, sender)::answerChecks);
      } else if (args.length == 1 && args[0].equals("receive")) {
        forever(new Inbox(broker, database, TOPIC, CONSUMER_GROUP, Receiver::credit)::receive);
      } else {
        System.err.println("usage: Bank send FROM TO AMOUNT | check | receive");
        System.exit(1);
      }
    } finally {
      channel.shutdownNow();
    }
  }

  /** Repeats a step, with a pause after each failure. */
  private static void forever(Step step) throws InterruptedException {
    while (true) {
      try {
        step.run();
      } catch (InterruptedException error) {
        throw error;
      } catch (Exception error) {
        System.err.println(error);
        SECONDS.sleep(1);
      }
    }
  }
}
