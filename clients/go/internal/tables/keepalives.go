package tables

import (
	"fmt"
	"strings"
	"time"
)

// Keepalives are the columns of a query with which PostgreSQL comes to notice a client whose machine is gone. They
// apply until the transaction ends. The zero value changes no setting.
type Keepalives string

// NewKeepalives returns the settings for probes of an idle connection, which give up after 30 s, and for a limit on
// data that the client does not acknowledge. A timeout of 0 or less sets no such limit.
func NewKeepalives(probes bool, timeout time.Duration) (columns Keepalives) {
	if probes {
		columns = lower("tcp_keepalives_idle", 15) + lower("tcp_keepalives_interval", 5) + lower("tcp_keepalives_count", 3)
	}
	if timeout > 0 {
		columns += lower("tcp_user_timeout", timeout.Milliseconds())
	}
	return columns
}

// lower returns a column that sets a value, unless the server's is stricter. To the server, 0 is no limit.
func lower(name string, value int64) Keepalives {
	return Keepalives(fmt.Sprintf(", set_config('%s', CASE WHEN CAST(current_setting('%[1]s') AS integer) BETWEEN 1 AND %d "+
		"THEN current_setting('%[1]s') ELSE '%[2]d' END, true)", name, value))
}

// AreRefusedBy reports whether a statement has failed because of a setting whose name begins like this.
func (k Keepalives) AreRefusedBy(err error, name string) bool {
	return strings.Contains(string(k), name) && len(code(err)) == 5 && hasText(err, name)
}

// ForbidsSetConfig reports whether a statement has failed because the account may not call PostgreSQL's set_config.
// Some take that right away, so that a query cannot change the tenant of row-level security.
func ForbidsSetConfig(err error) bool {
	return hasCode(err, "42501") && hasText(err, "set_config")
}
