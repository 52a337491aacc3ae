// Drives rocketmq-client-go. See tests/rocketmq/drivers.py. Clients are named by the test.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

// A command has the fields of every operation. It is also the transaction listener of the producer that it creates.
type command struct {
	Operation, Name, Group, Topic, Mode, Body, Tag, Tags, Keys, Key string
	Bodies                                                          []string
	Properties                                                      map[string]string
	Retries                                                         int32
}

type object = map[string]any

var (
	configuration struct {
		Endpoints, Namespace, Secret string
		KeyID                        string `json:"key_id"`
	}
	clients   = map[string]interface{ Shutdown() error }{}
	instances int
	printing  sync.Mutex
)

func main() {
	if err := json.Unmarshal([]byte(os.Args[1]), &configuration); err != nil {
		panic(err)
	}
	rlog.SetLogLevel("warn")
	for input := json.NewDecoder(os.Stdin); ; {
		given := command{Tags: "*", Retries: -1}
		if input.Decode(&given) != nil {
			return
		}
		if reply, err := given.run(); err != nil {
			emit("error", err.Error())
		} else {
			emit("reply", reply)
		}
	}
}

func (c command) run() (any, error) {
	switch c.Operation {
	case "flush":
		return true, nil
	case "producer":
		return true, c.startProducer()
	case "push":
		return true, c.startConsumer()
	case "send":
		return c.send()
	case "shutdown":
		return true, clients[c.Name].Shutdown()
	}
	return nil, fmt.Errorf("unknown operation %q", c.Operation)
}

// instance gives each client its own connections.
func (c command) instance() string {
	instances++
	return fmt.Sprintf("%s-%d-%d", c.Name, os.Getpid(), instances)
}

func credentials() primitive.Credentials {
	return primitive.Credentials{AccessKey: configuration.KeyID, SecretKey: configuration.Secret}
}

func (c command) startProducer() error {
	options := []producer.Option{
		producer.WithNameServer(strings.Split(configuration.Endpoints, ";")),
		producer.WithInstanceName(c.instance()),
		producer.WithGroupName(c.Group),
		producer.WithNamespace(configuration.Namespace),
		producer.WithCredentials(credentials()),
		producer.WithSendMsgTimeout(20 * time.Second),
		producer.WithQueueSelector(producer.NewHashQueueSelector()),
	}
	var made interface {
		Start() error
		Shutdown() error
	}
	var err error
	if c.Mode == "transaction" {
		made, err = rocketmq.NewTransactionProducer(c, options...)
	} else {
		made, err = rocketmq.NewProducer(options...)
	}
	if err != nil {
		return err
	}
	clients[c.Name] = made
	return made.Start()
}

// ExecuteLocalTransaction leaves a body that contains "silent" to its check.
func (c command) ExecuteLocalTransaction(message *primitive.Message) primitive.LocalTransactionState {
	if strings.Contains(string(message.Body), "silent") {
		return primitive.UnknowState
	}
	return decision(message.Body)
}

func (c command) CheckLocalTransaction(message *primitive.MessageExt) primitive.LocalTransactionState {
	emit("checked", c.described(message))
	return decision(message.Body)
}

func decision(body []byte) primitive.LocalTransactionState {
	if strings.HasPrefix(string(body), "commit") {
		return primitive.CommitMessageState
	}
	return primitive.RollbackMessageState
}

func (c command) message(body string) *primitive.Message {
	message := primitive.NewMessage(c.Topic, []byte(body))
	for name, value := range c.Properties {
		message.WithProperty(name, value)
	}
	return message.WithTag(c.Tag).WithKeys(strings.Fields(c.Keys)).WithShardingKey(c.Key)
}

func (c command) send() (any, error) {
	if c.Mode == "transaction" {
		sender := clients[c.Name].(rocketmq.TransactionProducer)
		_, err := sender.SendMessageInTransaction(context.Background(), c.message(c.Body))
		return true, err
	}
	sender := clients[c.Name].(rocketmq.Producer)
	if c.Mode == "oneway" {
		return true, sender.SendOneWay(context.Background(), c.message(c.Body))
	}
	if c.Mode != "batch" {
		c.Bodies = []string{c.Body}
	}
	var messages []*primitive.Message
	for _, body := range c.Bodies {
		messages = append(messages, c.message(body))
	}
	sent, err := sender.SendSync(context.Background(), messages...)
	if err != nil {
		return nil, err
	}
	return object{"id": sent.MsgID, "queue": sent.MessageQueue.QueueId, "offset": sent.QueueOffset}, nil
}

func (c command) startConsumer() error {
	made, err := rocketmq.NewPushConsumer(
		consumer.WithNameServer(strings.Split(configuration.Endpoints, ";")),
		consumer.WithInstance(c.instance()),
		consumer.WithGroupName(c.Group),
		consumer.WithNamespace(configuration.Namespace),
		consumer.WithCredentials(credentials()),
		consumer.WithConsumerOrder(c.Mode == "orderly"),
		consumer.WithMaxReconsumeTimes(c.Retries),
		consumer.WithSuspendCurrentQueueTimeMillis(10*time.Millisecond),
	)
	if err != nil {
		return err
	}
	selector := consumer.MessageSelector{Type: consumer.TAG, Expression: c.Tags}
	if err := made.Subscribe(c.Topic, selector, c.handle); err != nil {
		return err
	}
	clients[c.Name] = made
	return made.Start()
}

// handle fails on a body that starts with "fail", and on one with "flaky" at its first delivery.
func (c command) handle(ctx context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
	message, body := messages[0], string(messages[0].Body)
	emit("pushed", c.described(message))
	if !strings.HasPrefix(body, "fail") && !(strings.Contains(body, "flaky") && message.ReconsumeTimes == 0) {
		return consumer.ConsumeSuccess, nil
	}
	if c.Mode == "orderly" {
		return consumer.SuspendCurrentQueueAMoment, nil
	}
	concurrent, _ := primitive.GetConcurrentlyCtx(ctx)
	concurrent.DelayLevelWhenNextConsume = 1
	return consumer.ConsumeRetryLater, nil
}

func (c command) described(message *primitive.MessageExt) object {
	return object{
		"client":     c.Name,
		"topic":      strings.TrimPrefix(message.Topic, configuration.Namespace+"%"),
		"id":         message.MsgId,
		"body":       string(message.Body),
		"tag":        message.GetTags(),
		"keys":       message.GetKeys(),
		"properties": message.GetProperties(),
		"queue":      message.Queue.QueueId,
		"offset":     message.QueueOffset,
		"retries":    message.ReconsumeTimes,
	}
}

func emit(kind string, value any) {
	printing.Lock()
	defer printing.Unlock()
	if err := json.NewEncoder(os.Stdout).Encode(object{kind: value}); err != nil {
		panic(err)
	}
}
