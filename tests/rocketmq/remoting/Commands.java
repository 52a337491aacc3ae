import java.util.Scanner;

/** Runs the main method of a class with the words of each line, which saves starting a JVM for each. */
public class Commands {
  public static void main(String[] arguments) throws Exception {
    var main = Class.forName(arguments[0]).getMethod("main", String[].class);
    for (var input = new Scanner(System.in); input.hasNextLine(); ) {
      main.invoke(null, (Object) input.nextLine().split(" "));
      System.out.println("\nEND");
    }
    System.exit(0);
  }
}
