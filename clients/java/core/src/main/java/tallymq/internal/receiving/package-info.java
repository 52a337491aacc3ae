/** Runs handlers by the rules of docs/guides/other-languages.md. */
@NullMarked
package tallymq.internal.receiving;

import org.jspecify.annotations.NullMarked;
