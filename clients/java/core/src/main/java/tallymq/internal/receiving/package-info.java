/** Runs handlers by the rules of clients/writing-a-client.md. */
@NullMarked
package tallymq.internal.receiving;

import org.jspecify.annotations.NullMarked;
