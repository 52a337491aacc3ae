package tallytest_test

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallytest"
)

func reserve(ctx context.Context, tx pgx.Tx, m *tallymq.Delivery, out *tallymq.Out) error {
	updated, err := tx.Exec(ctx, "UPDATE stock SET free = free - 1 WHERE item = $1 AND free > 0", m.Key)
	if err != nil {
		return err
	}
	if updated.RowsAffected() == 0 {
		return tallymq.Decline("sold out")
	}
	return out.SetSagaResult("reserved") // later steps find it in m.Saga.Results
}

// stock is a transaction in which each statement updates so many rows.
type stock struct {
	pgx.Tx
	rows int
}

func (s stock) Exec(context.Context, string, ...any) (pgconn.CommandTag, error) {
	return pgconn.NewCommandTag(fmt.Sprint("UPDATE ", s.rows)), nil
}

func ExampleHandle_sagaParticipant() {
	m := tallytest.NewDelivery(tallymq.Message{Topic: "stock.try", Key: "book"})
	handle := func(tx pgx.Tx) tallytest.Result { return tallytest.Handle(context.Background(), tx, m, reserve) }
	fmt.Println("outside a saga, rejected:", handle(stock{rows: 0}).Rejected)

	m.Saga = &tallymq.SagaCommand{ID: "order-17", Phase: tallymq.SagaAction}
	fmt.Println("declined:", handle(stock{rows: 0}).Declined)
	fmt.Println("result:", string(handle(stock{rows: 1}).SagaResult))
	// Output:
	// outside a saga, rejected: true
	// declined: true
	// result: "reserved"
}
