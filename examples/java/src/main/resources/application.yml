spring:
  application.name: bank
  datasource.url: ${JDBC_URL}

bank.topic: transfers

tallymq:
  create-tables: true
  refuse-renamed: true
  circuit-breaker: true
  start-handlers: when-ready
  listener.timeout: 1m
  topics:
    - name: ${bank.topic}
      order: key
