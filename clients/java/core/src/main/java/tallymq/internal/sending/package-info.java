/** Prepares messages, and decides them by their marker rows. */
@NullMarked
package tallymq.internal.sending;

import org.jspecify.annotations.NullMarked;
