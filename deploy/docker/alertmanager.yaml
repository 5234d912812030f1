# Alertmanager only shows the alerts of Skein's rules. Add a receiver to get them by mail or chat.
route: { receiver: nobody }
receivers: [{ name: nobody }]
