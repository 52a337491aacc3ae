package bank;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/** {@code send FROM TO AMOUNT} makes a transfer, and the profile {@code receive} credits transfers. */
@SpringBootApplication
public class Bank {
    public static void main(String[] args) {
        boolean sends = args.length > 0 && args[0].equals("send");
        if (sends && args.length != 4) {
            throw new IllegalArgumentException("usage: send FROM TO AMOUNT");
        }
        var context = SpringApplication.run(Bank.class, args);
        if (sends) {
            context.getBean(Sender.class).send(args[1], args[2], Long.parseLong(args[3]));
        }
    }
}
