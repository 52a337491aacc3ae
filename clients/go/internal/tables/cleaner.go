package tables

import (
	"context"
	"sync/atomic"
)

const (
	// A scan costs a credit for each row of its page. After a page with old rows it costs a quarter of that, because
	// the scans must outrun the new rows although most rows of a page have to stay.
	scanCost      = IDsMax
	quickScanCost = IDsMax / 4
	creditMax     = 10 * IDsMax
)

// Cleaner deletes the old key locks of an inbox. Each recorded token earns it a credit, so its work follows the load.
// Only Earn is safe for concurrent use.
type Cleaner struct {
	inbox  Inbox
	credit atomic.Int64
	cost   int64
	// after is the key that the next page follows.
	after string
}

// NewCleaner returns a cleaner that starts at a random key, so that processes scan different pages.
func NewCleaner(inbox Inbox) *Cleaner {
	return &Cleaner{inbox: inbox, cost: quickScanCost, after: RandomID()[:16]}
}

// Earn counts a recorded token, and reports whether a scan may have become due.
func (c *Cleaner) Earn() bool { return c.credit.Add(1)%quickScanCost == 0 }

// Spend reports whether a scan is due, and pays for it.
func (c *Cleaner) Spend() bool {
	credit := c.credit.Load()
	if credit < c.cost {
		return false
	}
	c.credit.Add(-c.cost - max(credit-creditMax, 0))
	return true
}

// Scan deletes the rows of the next page that have not changed since beforeMs. The scan moves on even if the deletion
// fails, so that one locked row does not stop the cleanup.
func (c *Cleaner) Scan(ctx context.Context, conn Conn, beforeMs int64) error {
	page, err := conn.query(ctx, "SELECT turn, queue, token, changed_ms FROM tallymq_turn WHERE "+ofInbox+
		" AND turn > ? AND turn < ? ORDER BY turn LIMIT ?", c.inbox.Group, c.inbox.Topic, c.after, watermarkPrefix, int64(IDsMax))
	if err != nil {
		return err
	}
	c.after = ""
	if len(page) == IDsMax {
		c.after = page[IDsMax-1][0]
	}
	var old []KeyLock
	for _, row := range page {
		if number(row[3]) < beforeMs {
			old = append(old, KeyLock{Name: row[0], Queue: number(row[1]), Token: number(row[2])})
		}
	}
	if len(old) == 0 {
		c.cost = scanCost
		return nil
	}
	c.cost = quickScanCost
	return conn.deleteKeyLocks(ctx, c.inbox, old, beforeMs)
}
