package bank;

import java.util.UUID;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.apache.rocketmq.spring.support.RocketMQHeaders;
import org.springframework.http.HttpStatus;
import org.springframework.http.ResponseEntity;
import org.springframework.messaging.MessagingException;
import org.springframework.messaging.support.MessageBuilder;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;

/** Sends a transfer as a half message. Once that is stored, the template calls {@link Debits}. */
@RestController
class Sender {
  private final RocketMQTemplate template;

  Sender(RocketMQTemplate template) {
    this.template = template;
  }

  @PostMapping("/transfers")
  ResponseEntity<String> send(@RequestParam String from, @RequestParam String to, @RequestParam long amount) {
    // The debit would join the caller's transaction, which could roll back after the message is committed.
    if (TransactionSynchronizationManager.isActualTransactionActive()) {
      throw new IllegalStateException("nothing was sent: a transaction is open. Move its work into Debits.debit");
    }
    if (amount <= 0) {
      return ResponseEntity.badRequest().body("the amount must be positive\n");
    }
    var transfer = new Transfer(UUID.randomUUID().toString(), from, to, amount);
    var message = MessageBuilder.withPayload(transfer).setHeader(RocketMQHeaders.KEYS, transfer.id()).build();
    return switch (template.sendMessageInTransaction(Bank.TOPIC, message, transfer).getLocalTransactionState()) {
      case COMMIT_MESSAGE -> ResponseEntity.ok("committed " + transfer.id() + "\n");
      case ROLLBACK_MESSAGE -> ResponseEntity.status(HttpStatus.CONFLICT).body("rolled back " + transfer.id() + "\n");
      case UNKNOW -> ResponseEntity.accepted().body("in doubt " + transfer.id() + "\n");
    };
  }

  /** The debit has not run. If the half message was stored after all, its check rolls it back. */
  @ExceptionHandler(MessagingException.class)
  ResponseEntity<String> notSent(MessagingException error) {
    return ResponseEntity.status(HttpStatus.SERVICE_UNAVAILABLE).body("not sent: " + error.getMessage() + "\n");
  }
}
