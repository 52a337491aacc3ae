package bank;

import java.util.List;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;

/** A bank on PostgreSQL that sends and receives transfers with RocketMQ's Spring Boot starter. */
@SpringBootApplication
public class Bank {
  static final String TOPIC = "transfers";

  public static void main(String[] args) {
    SpringApplication.run(Bank.class, args);
  }

  /** Sets what the starter has no properties for. */
  @Bean
  static BeanPostProcessor producerSettings() {
    return new BeanPostProcessor() {
      @Override
      public Object postProcessBeforeInitialization(Object bean, String name) {
        if (bean instanceof DefaultMQProducer producer) {
          // Otherwise a restarted producer gets no checks until it sends something.
          producer.setTopics(List.of(TOPIC));
          // The start then waits for a route, and a cold JVM can exceed the default of 3 s.
          producer.setMqClientApiTimeout(20_000);
          failOverQuickly(producer);
        }
        return bean;
      }
    };
  }

  /**
   * A client leaves a dead server when it next asks for its routes and sends a heartbeat, by default every 30 s.
   * It also replaces a silent connection once such a request has timed out.
   */
  static void failOverQuickly(ClientConfig client) {
    client.setPollNameServerInterval(3_000);
    client.setHeartbeatBrokerInterval(3_000);
  }
}
