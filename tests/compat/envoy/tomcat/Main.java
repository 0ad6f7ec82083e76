import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import org.apache.catalina.startup.Tomcat;

/**
 * Tomcat with its default settings. Answers with two lines: the path that arrived, and the one by which it
 * chooses servlets and files. Arguments: port, working directory.
 */
public class Main {
    public static void main(String[] arguments) throws Exception {
        var tomcat = new Tomcat();
        tomcat.setBaseDir(arguments[1]);
        tomcat.setPort(Integer.parseInt(arguments[0]));
        tomcat.getConnector().setProperty("address", "127.0.0.1");
        var context = tomcat.addContext("", null);
        Tomcat.addServlet(context, "paths", new HttpServlet() {
            @Override
            protected void doGet(HttpServletRequest request, HttpServletResponse response) throws IOException {
                var body = (request.getRequestURI() + "\n" + request.getPathInfo()).getBytes(StandardCharsets.UTF_8);
                response.setContentLength(body.length);
                response.getOutputStream().write(body);
            }
        });
        context.addServletMapping("/*", "paths");
        tomcat.start();
        tomcat.getServer().await();
    }
}
