/** Runs handlers by the rules of docs/client-rules.md. */
@NullMarked
package tallymq.internal.receiving;

import org.jspecify.annotations.NullMarked;
