package bank;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/** {@code send FROM TO AMOUNT} makes a transfer, and the profile {@code receive} credits transfers. */
@SpringBootApplication
public class Bank {
    public static void main(String[] args) {
        var context = SpringApplication.run(Bank.class, args);
        if (args.length == 4 && args[0].equals("send")) {
            context.getBean(Sender.class).send(args[1], args[2], Long.parseLong(args[3]));
        }
    }
}
