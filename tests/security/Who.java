import java.sql.DriverManager;
import java.sql.SQLException;

/** Prints for each URL who is logged in, or the SQLSTATE of the refusal. */
class Who {
    public static void main(String[] urls) {
        for (String url : urls) {
            try (var conn = DriverManager.getConnection("jdbc:" + url)) {
                var rows = conn.createStatement().executeQuery("SELECT current_user");
                rows.next();
                System.out.println(rows.getString(1));
            } catch (SQLException refusal) {
                System.err.println(refusal);
                System.out.println(refusal.getSQLState());
            }
        }
    }
}
