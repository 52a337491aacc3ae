spring:
  application.name: bank
  datasource.url: ${JDBC_URL}

bank.topic: transfers

tallymq:
  create-tables: true
  circuit-breaker: true
  listener.timeout: 1m
  topics:
    - name: ${bank.topic}
      order: key
