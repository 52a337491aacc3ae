package tallytest_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallysql"
	"tallymq.example/tallymq/tallytest"
)

func bill(_ context.Context, _ tallysql.Tx, m *tallymq.Delivery, out *tallymq.Out) error {
	var amount int
	if err := json.Unmarshal(m.Body, &amount); err != nil {
		return err
	}
	if amount < 0 {
		return tallymq.Reject(errors.New("negative amount"))
	}
	if amount == 0 {
		return tallymq.Postpone(time.Minute) // The price is not known yet.
	}
	if amount > 1000 {
		return tallymq.RetryAfter(time.Hour, errors.New("not approved yet"))
	}
	return out.PublishJSON("invoices", m.Key, map[string]int{"amount": amount})
}

func ExampleHandle() {
	handle := func(body string) tallytest.Result {
		m := tallytest.NewDelivery(tallymq.Message{Topic: "orders", Key: "lilei", Body: []byte(body)})
		return tallytest.Handle(context.Background(), nil, m, bill)
	}
	invoice := handle("100").Published[0]
	fmt.Println(invoice.Topic, invoice.Key, string(invoice.Body), invoice.Headers)
	fmt.Println(handle("5000").RetryAfter)
	fmt.Println(handle("-1").Rejected)
	fmt.Println(handle("0").Postponed)
	// Output:
	// invoices lilei {"amount":100} map[content-type:application/json]
	// 1h0m0s
	// true
	// 1m0s
}

// An invalid message fails the transaction, even if the function ignores the error.
func ExampleTransact() {
	result := tallytest.Transact(nil, func(_ tallysql.Tx, out *tallymq.Out) error {
		fmt.Println(out.Publish(tallymq.Message{Topic: "reminders", DeliverAt: time.Now().Add(time.Hour)}))
		_ = out.PublishJSON("invoices", "lilei", make(chan int))
		return nil
	})
	fmt.Println(errors.Is(result.Err, tallymq.ErrInvalidMessage), len(result.Published))
	// Output:
	// <nil>
	// true 0
}
