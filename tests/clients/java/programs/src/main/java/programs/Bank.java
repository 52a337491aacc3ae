package programs;

import java.net.URI;
import java.util.Scanner;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.function.Supplier;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;
import tallymq.Tally;
import tallymq.spring.TallyListener;

/**
 * The teller or the clerk of tests/workloads/two_banks.py, with the rules of bank_books.py and without sagas.
 *
 * <p>Arguments: {@code teller CLUSTER TOPIC KIND WHERE WORKERS} or {@code clerk CLUSTER TOPIC KIND WHERE}.
 */
public final class Bank {
    private static final int ACCOUNTS = 100;
    private static final int AMOUNT_MAX = 400;
    private static final int REGRET_EVERY = 19;

    record Transfer(int number, int to, int amount) {}

    static class Declined extends RuntimeException {}

    static class Clerk {
        @Autowired
        JdbcTemplate db;

        @TallyListener(topic = "${topic}", concurrency = 8)
        void credit(Transfer transfer) {
            db.update("UPDATE account SET balance = balance + ? WHERE id = ?", transfer.amount(), transfer.to());
            db.update("INSERT INTO receipt (number, amount) VALUES (?, ?)", transfer.number(), transfer.amount());
        }
    }

    static class Teller {
        @Autowired
        JdbcTemplate db;

        @Autowired
        Tally tally;

        @Value("${topic}")
        String topic;

        /** Publishes before it knows whether the transfer is declined, so that some messages must be withdrawn. */
        @Transactional
        public void debit(int number) {
            var transfer = new Transfer(number, number * 7 % ACCOUNTS, 1 + number * 37 % AMOUNT_MAX);
            db.update("INSERT INTO transfer VALUES (?, 1, ?)", number, transfer.amount());
            tally.publish(topic, String.valueOf(transfer.to()), transfer);
            String debit = "UPDATE account SET balance = balance - ? WHERE id = ? AND balance >= ?";
            int debited = db.update(debit, transfer.amount(), number * 31 % ACCOUNTS, transfer.amount());
            if (debited == 0 || number % REGRET_EVERY == 0) {
                throw new Declined();
            }
        }
    }

    public static void main(String[] args) throws InterruptedException {
        ApplicationContext context = persist(() -> start(args[0], args[1], args[2], args[3], args[4]));
        ExecutorService workers = Executors.newFixedThreadPool(args.length > 5 ? Integer.parseInt(args[5]) : 1);
        int next = 1;
        for (var input = new Scanner(System.in); input.hasNextInt(); ) {
            for (int last = input.nextInt(); next <= last; next++) {
                int number = next;
                workers.submit(() -> persist(() -> process(context, number)));
            }
        }
        Runtime.getRuntime().halt(0);
    }

    private static ApplicationContext start(String role, String cluster, String topic, String kind, String where) {
        String url = kind.equals("postgresql")
                ? "jdbc:postgresql://127.0.0.1:" + URI.create(where).getPort() + "/postgres?user=bank"
                : "jdbc:mariadb://127.0.0.1:" + where + "/bank?user=root";
        var context = Services.context(
                Services.pool(url, 10),
                false,
                "topic=" + topic,
                "tallymq.nodes=" + cluster.replace("tally://", ""),
                "tallymq.service=" + role + "-" + kind,
                "tallymq.mode=${BANK_MODE:half}",
                "tallymq.fail-fast=false",
                "tallymq.listener.lease=10s");
        context.register(role.equals("clerk") ? Clerk.class : Teller.class);
        context.refresh();
        return context;
    }

    /** Makes a transfer or records that it was declined. Returns false if the database has either already. */
    private static boolean process(ApplicationContext context, int number) {
        JdbcTemplate db = context.getBean(JdbcTemplate.class);
        if (!db.queryForList("SELECT 1 FROM transfer WHERE number = ?", number).isEmpty()) {
            return false;
        }
        try {
            context.getBean(Teller.class).debit(number);
        } catch (Declined declined) {
            db.update("INSERT INTO transfer VALUES (?, 0, 0)", number);
        }
        return true;
    }

    /** Repeats work through an outage, for up to ten minutes of pauses. */
    private static <T> T persist(Supplier<T> work) throws InterruptedException {
        for (int tries = 0; tries < 3000; tries++) {
            try {
                return work.get();
            } catch (RuntimeException error) {
                System.err.println(error);
                Thread.sleep(200);
            }
        }
        throw new IllegalStateException("the outage has not ended");
    }
}
