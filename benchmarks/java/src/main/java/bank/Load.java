package bank;

import java.io.PrintStream;
import java.util.Collections;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import org.springframework.boot.SpringApplication;

/**
 * Starts either example of a bank in Spring, and calls its Sender from several threads. Each line of stdin has the
 * seconds, the threads and the accounts of a run, and is answered with the number of transfers.
 */
public final class Load {
    public static void main(String[] args) throws Exception {
        PrintStream replies = System.out;
        System.setOut(System.err);
        Sender sender = SpringApplication.run(Bank.class, args).getBean(Sender.class);
        replies.println("started");
        ExecutorService threads = Executors.newCachedThreadPool();
        try (var input = new Scanner(System.in)) {
            while (input.hasNext()) {
                long until = System.nanoTime() + (long) (Double.parseDouble(input.next()) * 1e9);
                int callers = input.nextInt();
                int accounts = input.nextInt();
                Callable<Integer> caller = () -> send(sender, until, accounts);
                int sent = 0;
                for (Future<Integer> count : threads.invokeAll(Collections.nCopies(callers, caller))) {
                    sent += count.get();
                }
                replies.println(sent);
            }
        } catch (ExecutionException error) {
            error.printStackTrace();
        }
        Runtime.getRuntime().halt(0);
    }

    private static int send(Sender sender, long until, int accounts) {
        int sent = 0;
        do {
            String account = String.valueOf(ThreadLocalRandom.current().nextInt(accounts));
            sender.send(account, account, 1);
            sent++;
        } while (System.nanoTime() < until);
        return sent;
    }
}
