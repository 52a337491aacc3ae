package tests;

import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import org.junit.jupiter.api.Tag;

/** Marks tests that depend neither on the database nor on Spring's version. One soak run omits them. */
@Retention(RetentionPolicy.RUNTIME)
@Tag("any-platform")
@interface AnyPlatform {}
