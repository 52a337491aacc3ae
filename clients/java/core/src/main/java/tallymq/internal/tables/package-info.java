/** The SQL of the tables in docs/tables.md, which Python and Go processes may share. */
@NullMarked
package tallymq.internal.tables;

import org.jspecify.annotations.NullMarked;
