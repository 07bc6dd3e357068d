# docker run -p 7411:7411 -v hubbub:/data hubbub
FROM scratch
ADD hubbub.tar /
ENV HUBBUB_DATA_DIR=/data HUBBUB_RUN_DIR=/data/run HUBBUB_LISTEN=0.0.0.0:7411 HUBBUB_TLS=self-signed,required
VOLUME /data
EXPOSE 7411
ENTRYPOINT ["/hubbubd"]
