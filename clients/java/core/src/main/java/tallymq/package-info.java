/** Messages that commit with a database transaction. Start at {@link tallymq.Tally}. */
@NullMarked
package tallymq;

import org.jspecify.annotations.NullMarked;
