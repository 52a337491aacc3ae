package tallymq_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"tallymq.example/tallymq"
)

// This example needs a node, and the topic "greetings".
func Example() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	client, err := tallymq.NewClient(tallymq.Config{Nodes: []string{"127.0.0.1:7070"}, Service: "greeter"})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close(context.Background())

	if _, err := client.Publish(ctx, tallymq.Message{Topic: "greetings", Body: []byte("hello")}); err != nil {
		log.Fatal(err)
	}
	err = client.Consume(ctx, "greetings", tallymq.HandlerOptions{}, func(_ context.Context, m *tallymq.Delivery) error {
		fmt.Println(string(m.Body))
		cancel()
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
}

// An error says whether the call can have had an effect.
func ExampleClient_Publish() {
	client, err := tallymq.NewClient(tallymq.Config{Nodes: []string{"127.0.0.1:7070"}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close(context.Background())

	id, err := client.Publish(context.Background(), tallymq.Message{Topic: "not a name"})
	switch {
	case err == nil:
		fmt.Println("stored as", id)
	case errors.Is(err, tallymq.ErrOutcomeUnknown):
		fmt.Println("perhaps stored")
	default:
		fmt.Println("not stored; invalid:", errors.Is(err, tallymq.ErrInvalidMessage))
	}
	// Output: not stored; invalid: true
}

// Prepare ties a message to work that is not a database transaction.
func ExampleClient_Prepare() {
	ctx := context.Background()
	// These stand for a payment provider's API, in which cancelling makes a later charge with that id fail.
	charge := func(tallymq.ID) error { return nil }
	cancelUnlessCharged := func(tallymq.ID) (isCharged bool, err error) { return true, nil }

	client, err := tallymq.NewClient(tallymq.Config{
		Nodes: []string{"127.0.0.1:7070"}, Service: "payments", CheckAfter: time.Minute,
		Check: func(_ context.Context, m *tallymq.HalfMessage) (tallymq.Decision, error) {
			if isCharged, err := cancelUnlessCharged(m.ID); !isCharged {
				return tallymq.Rollback, err
			}
			return tallymq.Commit, nil
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close(ctx)
	// An earlier process may have left half messages in doubt.
	if err := client.AnswerChecks(); err != nil {
		log.Fatal(err)
	}

	half, err := client.Prepare(ctx, tallymq.Message{Topic: "payments", Body: []byte("order 42 is paid")})
	if err != nil {
		log.Fatal(err)
	}
	if err := charge(half.ID()); err != nil {
		half.Abandon() // The charge may have succeeded, so Check decides.
	} else if err := half.Commit(ctx); err != nil {
		log.Print(err) // Check will commit it.
	}
}
